"""The formats of topics that other programs share: Avro, Protobuf, JSON Schema, MessagePack, Debezium.

A format holds only in its topic. Within the app, keys and values have the plain serde of their type.
Rationale and alternatives: docs/decisions/0044-stored-values.md.
"""
