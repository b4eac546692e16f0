"""`flowlog demo`, `dev` and `init`."""
