"""Shared code of the SQL sink and the PostgreSQL source."""
