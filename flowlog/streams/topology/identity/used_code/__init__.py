"""The detector of changed code. Begin with `search.py`."""
