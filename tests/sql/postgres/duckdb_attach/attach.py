"""Attaches a server in DuckDB, and prints the rows of each query as a line of JSON.

attach.py EXTENSION URL QUERY...

The server is `far`, with DuckDB's defaults, and `committed`, at the level READ COMMITTED.
"""

import json
import sys

import duckdb

extension, url, *queries = sys.argv[1:]
with duckdb.connect(config={"autoinstall_known_extensions": False}) as connection:
    connection.load_extension(extension)
    connection.execute("set TimeZone = 'UTC'")
    connection.execute(f"attach '{url}' as far (type postgres)")
    connection.execute(
        f"attach '{url}' as committed (type postgres, isolation_level 'READ COMMITTED')"
    )
    for query in queries:
        rows = connection.execute(f"select columns(*)::varchar from ({query})").fetchall()
        print(json.dumps(rows))
