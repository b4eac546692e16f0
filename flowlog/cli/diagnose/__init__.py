"""`flowlog doctor`, `errors`, `log`, `monitoring` and `bench`."""
