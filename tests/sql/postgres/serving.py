"""Servers for the tests, and a client that sends raw messages."""

import socket
import struct
import threading
from contextlib import closing, contextmanager

import psycopg

from flowlog.sql.catalog import Decoding
from flowlog.sql.postgres.server import ServerLimits, SqlServer

WAIT_S = 180
ENDLESS = "select sum(hash(range)) from range(1e15::bigint)"


@contextmanager
def serving(settings, dialect="duckdb", **limits):
    usual = {"seconds": WAIT_S, "memory_bytes": 1 << 30, "connections": 100, "queries": 1}
    server = SqlServer(":0", settings, Decoding(), ServerLimits(**usual | limits), dialect)
    with closing(server):
        stop = threading.Event()
        thread = threading.Thread(target=server.serve, args=[stop])
        thread.start()
        try:
            yield server
        finally:
            stop.set()
            thread.join()


def connect(server, **options):
    return psycopg.connect(server.url, **{"autocommit": True, "user": "postgres"} | options)


def message(letter, *fields):
    body = b"".join(one.encode() + b"\0" if isinstance(one, str) else one for one in fields)
    return letter.encode("latin-1") + struct.pack("!i", len(body) + 4) + body


def parse(text, name="", oids=()):
    return message("P", name, text, struct.pack(f"!h{len(oids)}i", len(oids), *oids))


def bind(*values, portal="", statement="", binary=False):
    sized = [struct.pack("!i", len(one)) + one for one in values]
    formats = struct.pack("!3h", 1, binary, len(values))
    return message("B", portal, statement, formats, *sized, bytes(2))


def execute(portal="", rows=0):
    return message("E", portal, struct.pack("!i", rows))


STARTUP = message("", struct.pack("!hh", 3, 0), "user", "postgres", "")
SYNC = message("S")


def exchange(server, data):
    """Send bytes, and return each letter and body that the server sends until it closes."""
    with socket.create_connection(("127.0.0.1", server.port), WAIT_S) as connection:
        connection.sendall(data)
        if not data.endswith(message("X")):
            connection.shutdown(socket.SHUT_WR)
        with connection.makefile("rb") as file:
            return [
                (letter.decode(), file.read(int.from_bytes(file.read(4)) - 4))
                for letter in iter(lambda: file.read(1), b"")
            ]


def after_login(server, data):
    replies = exchange(server, STARTUP + data)
    return replies[replies.index(("Z", b"I")) + 1 :]


def state_of(body):
    return next(field[1:].decode() for field in body.split(b"\0") if field[:1] == b"C")
