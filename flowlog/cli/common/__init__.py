"""What the commands share: options, output, exit codes, and loading an app."""
