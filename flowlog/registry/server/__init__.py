"""flowlog's schema registry: `routes` serves a `Store`, which keeps a `State` in a topic.

`decisions` says what each request writes. Any number of servers may share the topic:
docs/decisions/0069-console-is-a-client.md.
"""
