"""A worker's HTTP port."""
