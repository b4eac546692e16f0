"""A whole cluster in one thread, from one seed: `python -m tests.simulation --seeds 1000`.

The quorum, the controller and the logs are real, with a model in place of sockets and tasks. The network
drops, delays, duplicates and reorders. Processes die and pause, clocks differ, disks fail within a write
or lose data, and voters and replicas change. Then all replicas must converge.

Throughout, an epoch has one leader, and epochs and high watermarks never go back. Acknowledged records
are committed, never change, and are on every electable replica.
"""
