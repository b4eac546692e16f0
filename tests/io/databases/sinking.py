"""Drives `fl.io.sql` without a worker."""

import json

import flowlog as fl
from flowlog.streams.connectors.postponing import RowConflictError


def run_of(value_type=int, *, key_type=str, is_table=True, sink="sink"):
    return fl.io.SinkRun(
        id=f"app/{sink}/1",
        topic="topic",
        partitions=[0],
        key_type=key_type,
        value_type=value_type,
        is_table=is_table,
    )


def opened(db, value_type=int, *, key_type=str, is_table=True, table="t", sink="sink", **options):
    run = run_of(value_type, key_type=key_type, is_table=is_table, sink=sink)
    return fl.io.sql(db.url, table=table, **options).open(run)


def problems(db, value_type=int, **options):
    """The messages of the checks that do not pass."""
    found = fl.io.sql(db.url, table="t", **options).diagnose(run_of(value_type))
    return "; ".join(one.message for one in found if one.status != "ok")


def batch(pairs, stored=None):
    rows = [fl.io.SinkRow(key, value, 0, 0, ()) for key, value in pairs]
    return fl.io.SinkBatch(0, rows, stored, (stored or 0) + 1)


def write(writer, *pairs):
    writer.write(batch(pairs, writer.stored_offsets().get(0)))


def send(writer, *pairs, is_last_try=False):
    """Write as a worker does. Return the rows that stay postponed."""
    rows = batch(pairs, writer.stored_offsets().get(0))
    try:
        writer.write(rows)
    except RowConflictError:
        writer.write_or_postpone(rows, [json.dumps(one).encode() for one in pairs])
    left = writer.retry_postponed(
        lambda one: fl.io.SinkRow(*json.loads(one), 0, 0, ()), is_last_try=is_last_try
    )
    return dict(map(json.loads, left))
