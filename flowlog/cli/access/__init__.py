"""`flowlog users`, `acl` and `quotas`."""
