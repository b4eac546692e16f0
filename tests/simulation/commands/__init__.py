"""Whole brokers under faults and an operator's commands.

A seed reassigns and cancels, adds partitions, unregisters brokers, adds and removes voters, elects
leaders, changes `min.insync.replicas` and deletes records. Four or five brokers stop, die, pause, are cut
off, lose power, and start from an empty folder, a copy or a disk snapshot. The metadata always survives.

Afterwards all moves must finish, and all replicas get in sync, unless they follow a damaged leader.
`ledger` has the rules for each acknowledged record.
"""
