"""A log's segments: their files and indexes, lookups in them, and scans for damage."""
