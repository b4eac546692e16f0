"""`fl.io.sql` against Quix Streams' sink, and `fl.io.postgres` against Debezium."""
