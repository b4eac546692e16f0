"""The schema registry, in Confluent's REST API and framing.

`client` asks any such registry, and `server` is flowlog's own. `types` has one module for each type of
schema. `display` turns records into JSON and back, for tools that have no classes for them.
"""
