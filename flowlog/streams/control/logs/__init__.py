"""The small topics through which an app's workers and commands agree. Their entries are stored formats."""
