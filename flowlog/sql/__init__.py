"""SQL over topics and the tables of apps, by DuckDB. Only `locked` loads without the extra.

`session.Session` runs statements. `catalog` opens the sources that they name, `needs` finds the
columns and records to read, and `views` gives them to DuckDB.
"""
