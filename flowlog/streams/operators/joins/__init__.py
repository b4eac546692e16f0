"""Joins of streams and of tables. The join of changing rows is in `changing_rows`."""
