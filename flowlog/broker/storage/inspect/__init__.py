"""Read-only inspection of log files by operators, offline or beside a running broker.

Nothing here writes, takes a lock or repairs; nothing here is used by the broker. Corruption is
returned as a value, and reading continues past it where possible.
"""
