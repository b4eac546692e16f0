"""Partition logs on disk: segments, indexes, recovery, retention, flushing, and file access.

`PartitionLog` is one log, `LogDirectory` a data directory full of them, `GroupCommit` how a
response waits for the disk. Nothing here knows of sockets, replicas or requests.
"""
