"""Tiered storage: old segments live in an object store (KIP-405)."""
