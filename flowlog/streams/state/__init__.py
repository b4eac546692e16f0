"""Stores: their interface, the ones in memory and in RocksDB, their indexes and their budget."""
