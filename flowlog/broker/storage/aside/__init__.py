"""Records that a replica gave up, kept because they may be the last copy.

`folder` has the format and reads it, and `store` writes it. `replication/last_copy.py` decides.
"""
