"""What the SQL sink and the PostgreSQL source share."""
