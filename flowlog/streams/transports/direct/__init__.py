"""A worker's Kafka access through flowlog's own client, `client.direct`, in whole record batches."""
