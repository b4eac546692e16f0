"""The PostgreSQL of the database tests."""

from tests.io.databases.conftest import pg, server

__all__ = ["pg", "server"]
