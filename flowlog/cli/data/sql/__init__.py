"""`flowlog sql`: the command, its output and its shell."""
