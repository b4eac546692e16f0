"""What the broker and flowlog's clients share: TLS contexts, and the client side of SASL."""
