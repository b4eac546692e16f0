"""SQL over topics and the tables of apps, by DuckDB.

`session.Session` runs statements. `catalog` opens the sources that they name, `needs` finds the
columns and records to read, and `views` gives them to DuckDB.
`locked` and `loading` can be imported without the extra.
"""
