"""Whole brokers under faults and an operator's commands."""
