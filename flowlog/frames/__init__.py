"""Topics and the tables of apps as Arrow record batches. Its modules need pyarrow.

`topics.open_topics` and `tables.open_table` each give a `source.Source`.
"""
