"""`flowlog.toml` and the environment, for commands, workers and users' programs."""
