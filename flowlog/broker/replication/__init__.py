"""Partitions as this broker serves them: leadership, high watermark, waiting fetches."""
