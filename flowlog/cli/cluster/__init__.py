"""`flowlog topics`, `groups`, `txn`, `cluster`, `backup`, `backups` and `restore`."""
