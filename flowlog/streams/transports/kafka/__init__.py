"""A worker's consumer, producer and admin client (the interfaces in `ports`) on librdkafka."""
