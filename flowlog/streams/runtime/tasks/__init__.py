"""A task from its assignment to its commits: its stores, inputs, backfills and replays."""
