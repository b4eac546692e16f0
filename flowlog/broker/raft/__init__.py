"""The quorum that keeps the cluster's metadata: Apache Kafka's Raft, in which followers fetch.

`machine` decides, without sockets, files, clocks or randomness of its own; `quorum_state` persists
its state; `quorum` runs it.
"""
