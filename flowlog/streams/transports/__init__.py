"""The implementations of `ports`: direct, on librdkafka, and in memory."""
