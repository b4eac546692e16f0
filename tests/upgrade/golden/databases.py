"""Dumps of PostgreSQL, as text, so that any later version loads them."""

from contextlib import contextmanager

from tests.servers.postgres import PostgresServer, programs_folder
from tests.upgrade.releases import run


def new_database():
    return PostgresServer({"fsync": "off"}, wal_level="logical")


def dump(database, home):
    run(programs_folder() / "pg_dump", "--no-owner", "--file", home / "dump.sql", database.url)


@contextmanager
def loaded_dump(home):
    with new_database() as database:
        options = "--no-psqlrc", "--set=ON_ERROR_STOP=1", "--file", home / "dump.sql"
        run(programs_folder() / "psql", *options, database.url)
        yield database
