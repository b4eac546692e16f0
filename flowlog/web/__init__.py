"""What all of flowlog's HTTP ports share: the server, the guard, server-sent events and `/metrics`.

The routes belong to the worker, the broker and the console. This package knows none of them.
"""
