"""Reads CSV files, as people save them, into typed rows."""
