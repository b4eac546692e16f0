"""What the tests of the Parquet and Iceberg sinks share."""

from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from uuid import UUID

import msgspec

import flowlog as fl


class Everything(msgspec.Struct):
    whole: int | None = -(2**63)
    ratio: float | None = 0.1
    text: str | None = "näme \0 🙂"
    flag: bool | None = True
    raw: bytes | None = b"\xff\0"
    price: Decimal | None = Decimal("12345678901234567890.123456789012345678")
    day: date | None = date(1, 1, 1)
    clock: time | None = time(23, 59, 59, 999999)
    at: datetime | None = datetime(2026, 3, 29, 2, 30, 0, 1, timezone(timedelta(hours=5.5)))
    ident: UUID | None = UUID(int=2**128 - 2)


NOTHING = Everything(*[None] * 10)
LATEST = Everything(whole=2**63 - 1, at=datetime.max.replace(tzinfo=UTC))


def run_of(value_type=int, *, key_type=str, is_table=False, sink_id="app/sink/1"):
    return fl.io.SinkRun(
        id=sink_id,
        topic="topic",
        partitions=[0, 1],
        key_type=key_type,
        value_type=value_type,
        is_table=is_table,
    )


def batch_of(stored, pairs, *, partition=0):
    """Keys and values that follow the offset `stored`. Without any, one record was set aside."""
    first = stored or 0
    rows = [fl.io.SinkRow(*pair, 0, first + at, ()) for at, pair in enumerate(pairs)]
    return fl.io.SinkBatch(partition, rows, stored, first + (len(rows) or 1))


def numbers(stored, end, *, partition=0):
    """A batch whose values are their offsets."""
    return batch_of(stored, [("k", one) for one in range(stored or 0, end)], partition=partition)
