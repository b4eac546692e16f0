"""The broker's periodic work on its logs: retention, checkpoints, flushes and compaction."""
