"""The runtime's ports on `client.direct`, which reads and writes whole record batches."""
