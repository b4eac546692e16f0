"""`flowlog monitoring`: the command, the alert rules and the dashboard."""
