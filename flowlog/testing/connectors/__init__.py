"""The test kit for connectors: do they keep their guarantees under kills, and the rules of `rules`?"""
