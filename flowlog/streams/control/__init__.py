"""Administers an app on the ports: its start checks, topics, resets, rebuilds and dead letters."""
