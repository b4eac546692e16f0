"""The stream processor: declares an app, compiles it, and runs it on any Kafka cluster."""
