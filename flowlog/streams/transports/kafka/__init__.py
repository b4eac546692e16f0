"""The runtime's ports on librdkafka."""
