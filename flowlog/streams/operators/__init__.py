"""Operators: each runs one partition of a step. `operator` has their contract with the task."""
