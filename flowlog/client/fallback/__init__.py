"""librdkafka stands in for flowlog's own client: with Kerberos, other settings that it lacks, and old brokers."""
