"""Nexmark's queries in flowlog, Kafka Streams and Flink SQL.

`events` generates the input, `jobs` defines the right answers, and `answers` checks them.
`programs/`, `kafka_streams/` and `flink/` have the jobs of each framework, and `frameworks` starts
them. `drain` and `restore` time one run, and `__main__` runs the warm-ups and rounds.
"""
