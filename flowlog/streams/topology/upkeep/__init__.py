"""What a backfill, rebuild, replay, migration or erasure needs to know of the graph."""
