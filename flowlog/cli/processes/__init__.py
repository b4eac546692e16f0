"""Starts, watches and restarts the child processes of commands."""
