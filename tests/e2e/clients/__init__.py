"""Adapters: one per client library, behind `model.Client`."""

from tests.e2e.clients.dropped_sockets import close_dropped_sockets

close_dropped_sockets()
