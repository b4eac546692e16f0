"""Gives damaged batches to the native codec and the Python codec, and compares them."""

from __future__ import annotations

import ctypes
from contextlib import suppress
from itertools import accumulate
from random import Random

from flowlog.records.batch import (
    HEADER_BYTES,
    LENGTH_PREFIX_BYTES,
    CorruptBatchError,
    RecordBatchView,
)
from flowlog.records.builder import build_batch
from flowlog.records.native import codec
from flowlog.records.record import Record, iter_records

EDGES = (b"\0", b"\1", b"\2", b"\3", b"\x7f", b"\x80", b"\xfe\xff\xff\xff\x0f", b"\xff" * 9 + b"\1")
HEADER_FIELDS = (*range(23, 27), *range(57, 61))
"""The bytes of the last offset delta and of the record count."""


def exactly(data: bytes):
    """A copy with nothing after it: `bytes` ends with a zero, which would hide a read past its end."""
    return (ctypes.c_char * len(data)).from_buffer_copy(data)


def natively_read(batch: bytes, first_offset: int = 0) -> list[Record]:
    found = ["earlier"]
    try:
        codec.read_messages(batch, exactly(batch[HEADER_BYTES:]), "t", 0, first_offset, found)
    except ValueError:
        assert found == ["earlier"]
        raise
    assert codec.keys_and_values([*found[1:], None]) is None
    pairs = zip(*codec.keys_and_values(found[1:]), strict=True)
    assert list(pairs) == [(one.key(), one.value()) for one in found[1:]]
    for one in found[1:]:
        stamp, value = one.timestamp()[1].to_bytes(8, signed=True), one.value()
        assert one.stamped_value() == (None if value is None else stamp + value)
    return [
        Record(one.key(), one.value(), tuple(one.headers() or ()), one.timestamp()[1], one.offset())
        for one in found[1:]
    ]


def check_batch(batch: bytes) -> bool:
    """Whether the batch is well formed. All functions of both codecs must agree."""
    view, body, columns = RecordBatchView(batch), exactly(batch[HEADER_BYTES:]), codec.Columns()
    found = checked = None
    with suppress(ValueError):
        found = natively_read(batch)
    with suppress(ValueError):
        columns.add(batch, body, 0, 2**63 - 1)
    with suppress(ValueError):
        checked = codec.check_records(batch, body)
    assert columns.take()["count"] == len(found or ())
    try:
        expected = list(iter_records(view, max_decompressed_bytes=1 << 20))
    except CorruptBatchError as error:
        expected, problem = None, str(error)
    if expected is None:
        assert "UTF-8" in problem or found is checked is None  # Natively, such a name is read.
        return False
    if view.record_count == 0 or any(abs(one.timestamp_ms) >= 2**63 for one in expected):
        return False  # Python reads neither the body of an empty batch, nor numbers that overflow.
    assert found == expected
    is_dense = [one.offset - view.base_offset for one in found] == list(range(len(found)))
    assert (checked is not None) == is_dense
    if is_dense and not view.is_log_append_time:
        times = [one.timestamp_ms for one in found]
        assert checked == (min(times), max(times), sum(one.key is None for one in found))
    check_suffix(batch, found)
    check_groups(found, Random(batch))
    batcher = codec.Batcher(1, 1 << 30)
    batcher.add([(one.key, one.value, one.timestamp_ms, one.headers) for one in found], -1, 0)
    if len(batches := batcher.take(True)) == 1:
        assert batches[0][4] == build_batch(found)[HEADER_BYTES:]
    return True


def check_suffix(batch: bytes, records: list[Record]) -> None:
    messages, rows, suffix = [], codec.SortedRows(), (records[-1].value or b"")[-2:]
    codec.read_messages(batch, batch[HEADER_BYTES:], "t", 0, 0, messages)
    fits = (r.key is not None and r.value is not None and r.value.endswith(suffix) for r in records)
    count = [*fits, False].index(False)
    size_bytes = sum(len(one.key or b"") + len(one.value or b"") for one in records)
    assert size_bytes <= codec.weigh_messages(messages) < len(batch)
    rows.add(7, 0, 0, None)
    assert rows.add_run(messages, 0, suffix) == len(rows) - 1 == count
    assert [row[3].value() + suffix for row in list(rows)[1:]] == [r.value for r in records[:count]]
    plain, signed = codec.Batcher(1, 300), codec.Batcher(1, 300)
    plain.add([(one.key, (one.value or b"") + b"end", 0, one.headers) for one in records], 0, 0)
    signed.add([(one.key, one.value, 0, one.headers) for one in records], 0, 0, b"end")
    assert plain.take(True) == signed.take(True)


def check_groups(records: list[Record], random: Random) -> None:
    chosen = random.choices(records, k=random.randrange(30))
    keys, values = [one.key for one in chosen], [one.value for one in chosen]
    times = [one.timestamp_ms + random.randint(-9, 40) for one in chosen]
    pane, size, every, wait = grid = random.choice([(0, 0, 0, 0), (5, 5, 5, 25), (2, 10, 4, 30)])
    with suppress(ValueError, TypeError):
        odd = [keys, times, times, grid, (values,)]
        odd[random.randrange(5)] = random.choice([None, keys, times[1:], (1, 1, 0, 1), (keys[1:],)])
        codec.group_rows(*odd)
    try:
        clocks, lowest = codec.running_max(times, -1)
    except ValueError:
        assert max(map(abs, times)) >= 2**60
        return
    assert [-1, *clocks] == list(accumulate(times, max, initial=-1))
    assert lowest == min(times, default=lowest)
    places, rest = {}, []
    for at, (key, time) in enumerate(zip(keys, times, strict=True)):
        is_late = pane and max(0, time - size + every) // every * every + wait <= clocks[at]
        if key is None or time < 0 or is_late:
            rest.append(at)
        else:
            places.setdefault((key, pane and time - time % pane), []).append(at)
    groups = tuple(
        (
            *name,
            max(times[n] for n in ns),
            len(ns),
            [values[n] for n in ns if values[n] is not None],
        )
        for name, ns in places.items()
    )
    assert codec.group_rows(keys, times, clocks, grid, (values,)) == (groups, rest)


def some_batch(random: Random) -> bytes:
    def field() -> bytes | None:
        return random.choice([None, b"", random.randbytes(random.choice([1, 5, 63, 64, 200]))])

    def record() -> Record:
        headers = tuple(("é" * random.randrange(3), field()) for _ in range(random.randrange(3)))
        return Record(field(), field(), headers, random.getrandbits(random.choice([3, 41, 62])))

    return build_batch([record() for _ in range(random.randint(1, 5))], base_offset=2**40)


def damaged(batch: bytes, random: Random) -> bytes:
    data = bytearray(batch)
    for _ in range(random.randint(1, 3)):
        at = random.randint(HEADER_BYTES, len(data))
        piece = random.choice([random.randbytes(1), *EDGES])
        match random.randrange(8):
            case 0:
                data[random.choice(HEADER_FIELDS)] = piece[0]
            case 1:
                del data[at:]
            case 2:
                data[at : at + random.randrange(3)] = piece
            case _:
                data[at : at + len(piece)] = piece
    data[8:12] = (len(data) - LENGTH_PREFIX_BYTES).to_bytes(4)
    return bytes(data)


def fuzz(*, seed: int, rounds: int) -> tuple[int, int]:
    """How many batches were accepted, and how many refused."""
    random, accepted = Random(seed), 0
    for _ in range(rounds):
        batch = damaged(some_batch(random), random)
        try:
            accepted += check_batch(batch)
        except AssertionError as error:
            error.add_note(f"the batch: {batch.hex()}")
            raise
    return accepted, rounds - accepted
