"""Runs the coordinators' state machines: one shard for each partition of an internal topic."""
