"""`app.connect`: lets a program send records, follow topics and tables, and wait for results."""
