"""Where consumer groups and share groups are, and how far they are behind."""
