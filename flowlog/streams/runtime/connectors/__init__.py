"""Runs an app's sources and sinks beside its tasks; see docs/decisions/0055-connectors.md."""
