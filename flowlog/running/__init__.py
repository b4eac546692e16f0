"""Runs a declared app in a user's program: its workers, connections and tests."""
