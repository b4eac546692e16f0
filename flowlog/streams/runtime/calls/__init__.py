"""Runs the calls of async and threaded steps.

A commit must hold a task's state at exactly one offset, so a task never passes an unfinished record;
see `LookAhead`. Stores, marks, stream time and retries then need no rules of their own, at the price
that records are decoded twice. Storing unfinished rows, as Flink does, would need a serde for every
value between two steps, and barriers would need each operator to keep two versions of its changes.

A batch has one partition, so that it can be cancelled when that partition moves. `rate=` is divided
by partition, because one shared budget would need a coordinator.
"""
