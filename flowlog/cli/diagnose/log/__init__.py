"""`flowlog log`: the commands that read a broker's files."""
