"""Shared code of the source connectors: finding files, and reading the rows of each format."""
