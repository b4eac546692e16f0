"""The records of `__consumer_offsets`, and their encoding."""
