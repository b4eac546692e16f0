"""SQL views: a compiler from DuckDB's SQL to the nodes of `flowlog.streams`."""
