"""Direct Kafka client: a member of a consumer group, in either protocol.

`member` has what the two share.
"""
