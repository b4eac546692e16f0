"""Reads the rows of tables and the events of aggregates, in this process or from another worker."""
