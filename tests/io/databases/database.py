"""A database as the tests see it."""

import re
from contextlib import closing
from uuid import uuid4


class Database:
    def __init__(self, url, connect):
        self.url, self.connect = url, connect

    def sql(self, statement, *values):
        """Run it on a connection of its own, so that it works after a restart of the server."""
        with closing(self.connect()) as connection:
            cursor = connection.execute(statement, *([values] if values else []))
            return None if cursor.description is None else cursor.fetchall()


class MySqlDatabase(Database):
    def __init__(self, server):
        self.server, name = server, f"db{uuid4().hex}"
        with server.connect() as connection:
            connection.query(f"CREATE DATABASE {name}")
        super().__init__(f"{server.url}/{name}", lambda: server.connect(name))

    def sql(self, statement):
        """`key` is a reserved word there, and text in an index needs a length."""
        statement = re.sub(r"\btext (?=PRIMARY|UNIQUE)", "varchar(99) ", statement)
        with closing(self.connect()) as connection, connection.cursor() as cursor:
            cursor.execute(re.sub(r"\bkey\b", '"key"', statement))
            return list(cursor.fetchall())
