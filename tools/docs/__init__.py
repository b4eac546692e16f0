"""Writes the reference pages from the code, checks the docs, and builds their site."""
