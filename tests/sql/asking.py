"""Runs statements in a session, for tests."""

from contextlib import ExitStack, contextmanager

from flowlog.sql.catalog import Decoding
from flowlog.sql.session import Session


@contextmanager
def asking(cluster, **options):
    """Yields a function from statements to the last one's rows. `.query` is that statement."""
    with ExitStack() as stack:
        session = Session(cluster, stack, Decoding(), **options)

        def ask(text, cells="typed"):
            for statement in session.split(text):
                with session.query(statement) as ask.query, ask.query.run(cells) as result:
                    rows = [row for batch in result.batches() for row in rows_of(batch)]
            return rows

        ask.session = session
        yield ask


def rows_of(batch):
    return list(zip(*(column.to_pylist() for column in batch.columns), strict=True))
