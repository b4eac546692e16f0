"""Utilities for both the broker and the stream processor. Each outside resource has one owner here."""
