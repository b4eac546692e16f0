"""The offsets and lag of consumer groups and share groups."""
