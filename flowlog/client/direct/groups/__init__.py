"""A member of a consumer group, in either protocol. `member` has what the two share."""
