"""Ways to read partitions: from a position, in a group, by time, or only some of their records."""
