"""Shared code of flowlog's HTTP ports: the server, the guard, server-sent events and `/metrics`.

The routes belong to the worker, the broker and the console. This package knows none of them.
"""
