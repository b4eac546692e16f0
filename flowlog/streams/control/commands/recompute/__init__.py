"""What `flowlog dev` does about edited code: a reset that also takes back the earlier results."""
