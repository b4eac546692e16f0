"""`flowlog app forget`: erases a key, and lists where its bytes remain."""
