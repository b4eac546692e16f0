"""`flowlog sql --listen`: the PostgreSQL protocol in front of the locked session.

In the server's process, `server` accepts a client, `admission` logs it in, and `conversation`
answers its `messages`, with `variables`, `commands` and `portals` for the connection's state.

In a locked child, `answers` runs one of the `requests`, with `parameters`, `inference`, `types` and `forms`.
`system_queries` and `system_tables` stand in for PostgreSQL's catalogue, whose layout is in `system_facts`.
`search_path` says which table a name without a schema means.
With `--dialect postgres`, the package `dialect` translates queries, and `transfers` adds COPY and cursors.

A *locked* session runs only queries of topics and tables, with no access to files or addresses.
"""
