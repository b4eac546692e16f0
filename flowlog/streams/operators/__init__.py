"""Operators: the runtime code of joins, windows, tables and other steps, one for each partition.

`operator` has their contract with the task that runs them.
"""
