"""`flowlog bench`: the command, its clients and its statistics."""
