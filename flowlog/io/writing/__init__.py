"""Shared code of the sink connectors: turning a sink's keys and values into columns."""
