"""A cluster moves from flowlog to Apache Kafka and back, controllers too, while clients run."""
