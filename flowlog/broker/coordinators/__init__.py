"""Connects the group, transaction and share state coordinators to the rest of the broker."""
