"""Whole brokers in virtual time, driven by clients over the wire protocol."""
