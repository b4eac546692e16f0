"""A database as the tests see it."""

from contextlib import closing


class Database:
    def __init__(self, url, connect):
        self.url, self.connect = url, connect

    def sql(self, statement, *values):
        """Run it on a connection of its own, so that it works after a restart of the server."""
        with closing(self.connect()) as connection:
            cursor = connection.execute(statement, *([values] if values else []))
            return None if cursor.description is None else cursor.fetchall()
