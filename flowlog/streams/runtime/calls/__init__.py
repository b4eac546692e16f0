"""Runs the calls of async and threaded steps."""
