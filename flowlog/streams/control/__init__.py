"""Administers an app through `ports`: its start checks, topics, resets, rebuilds and dead letters."""
