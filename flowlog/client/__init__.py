"""flowlog's client for any Kafka cluster: settings, administration, producing and consuming.

The functions block, take a `Cluster` first, return plain dataclasses and raise `ClientError`.
`direct` speaks the protocol, and `fallback` uses librdkafka where that cannot.
"""
