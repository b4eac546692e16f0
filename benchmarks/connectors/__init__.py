"""Benchmarks of sources and sinks."""
