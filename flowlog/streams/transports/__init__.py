"""A worker's Kafka access (`ports`), implemented on flowlog's own client, on librdkafka, and in memory."""
