"""One PostgreSQL for a module, and an empty database in it for each test."""

from uuid import uuid4

import psycopg
import pytest

from tests.io.databases.database import Database
from tests.servers.postgres import PostgresServer


@pytest.fixture(scope="module")
def server():
    with PostgresServer({"fsync": "off"}, wal_level="logical") as server:
        yield server


@pytest.fixture
def pg(server):
    name = f"db{uuid4().hex}"
    with psycopg.connect(server.url, autocommit=True) as connection:
        connection.execute(
            "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE NOT active"
        )
        connection.execute(f"CREATE DATABASE {name}")
    url = f"{server.url.rpartition('/')[0]}/{name}"
    return Database(url, lambda: psycopg.connect(url, autocommit=True))
