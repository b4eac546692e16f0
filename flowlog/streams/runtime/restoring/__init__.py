"""Fills local state from topics: restored stores, standbys, global tables and indexes of events."""
