"""Shared code of the CLI's commands: options, output, exit codes, and loading an app."""
