"""`flowlog app`, `state`, `topology`, `dlq`, `source` and `sink`."""
