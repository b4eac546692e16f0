"""`flowlog run`, `broker`, `worker` and `console`."""
