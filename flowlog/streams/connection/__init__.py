"""A program's own way to its app: send records, follow topics and tables, wait for results."""
