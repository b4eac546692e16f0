"""Whole brokers with tiered storage, on a store with faults."""
