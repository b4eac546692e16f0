"""The partitions of share groups (KIP-932): delivering their records, and storing their state."""
