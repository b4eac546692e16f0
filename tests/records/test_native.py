"""The native codec reads and writes what the Python codec does.

`FLOWLOG_EXAMPLES=100` gives each fuzzer a hundred seeds. `scripts/test-native` adds the sanitizers.
"""

from __future__ import annotations

import gc
import os
import struct
import tracemalloc
from copy import copy
from dataclasses import dataclass, replace
from itertools import pairwise

import pyarrow as pa
import pytest
from hypothesis import given
from hypothesis import strategies as st

from flowlog.records.batch import HEADER_BYTES
from flowlog.records.builder import build_batch
from flowlog.records.native import codec
from flowlog.records.record import Record
from flowlog.records.shapes import Column, Kind, Shape, read_columns
from flowlog.streams.partitioner import partition_of
from tests.records.fuzz import check_batch, exactly, fuzz, natively_read
from tests.records.fuzz_dataclasses import fuzz_dataclasses
from tests.records.fuzz_sorted_rows import fuzz_sorted_rows
from tests.records.fuzz_values import fuzz_values
from tests.records.malformed import GOOD, changed
from tests.records.test_record_scan import RECORD_LISTS

SEEDS = range(1, 1 + int(os.environ.get("FLOWLOG_EXAMPLES", "1")))


def rows_of(records):
    return [(one.key, one.value, one.timestamp_ms, one.headers, "ignored") for one in records]


def body_of(records) -> bytes:
    return build_batch(records)[HEADER_BYTES:]


def binary(count, buffers):
    return pa.Array.from_buffers(pa.large_binary(), count, [*map(pa.py_buffer, buffers)])


def records_in(taken) -> list[Record]:
    count, header_count = taken["count"], taken["header_count"]
    keys, values = (binary(count, taken[name]) for name in ("keys", "values"))
    names, marks = (binary(header_count, taken[name]) for name in ("header_names", "header_values"))
    for array in keys, values, names, marks:
        array.validate(full=True)
    pairs = list(zip(map(bytes.decode, names.to_pylist()), marks.to_pylist(), strict=True))
    ends, times, offsets = (
        memoryview(taken[name]).cast("q") for name in ("header_lists", "timestamps", "offsets")
    )
    headers = [tuple(pairs[ends[at] : ends[at + 1]]) for at in range(count)]
    return list(map(Record, keys.to_pylist(), values.to_pylist(), headers, times, offsets))


@given(RECORD_LISTS, st.integers(0, 2**50), st.integers(0, 80), st.booleans())
def test_messages_are_the_records_from_an_offset_on(records, base, skipped, is_append_time) -> None:
    batch = build_batch(records, base_offset=base, is_log_append_time=is_append_time)
    check_batch(batch)
    assert natively_read(batch, base + skipped) == natively_read(batch)[skipped:]
    messages = []
    codec.read_messages(batch, batch[HEADER_BYTES:], "orders", 3, 0, messages)
    first = messages[0]
    assert (first.topic(), first.partition(), first.error()) == ("orders", 3, None)
    assert first.timestamp()[0] == 1 + is_append_time
    assert first.headers() == (list(records[0].headers) or None)


@given(st.lists(RECORD_LISTS, max_size=4), st.integers(0, 30), st.integers(0, 200))
def test_columns_hold_the_records_of_a_range_and_nothing_of_a_malformed_batch(lists, first, end):
    columns, expected, base = codec.Columns(), [], 0
    for records in lists:
        batch = build_batch(records, base_offset=base)
        with pytest.raises(ValueError, match="bytes after the last record"):
            columns.add(batch, body_of([Record(b"k", b"v")] * len(records)) + b"\0", 0, 2**62)
        columns.add(batch, batch[HEADER_BYTES:], first, end)
        expected += [replace(one, offset=base + at) for at, one in enumerate(records)]
        base += len(records)
    assert len(columns) == len(expected[first:end])
    assert records_in(columns.take()) == expected[first:end]
    assert (len(columns), columns.size_bytes, records_in(columns.take())) == (0, 0, [])


@given(RECORD_LISTS, st.integers(1, 5), st.integers(1, 2_000), st.integers(0, 70))
def test_batches_are_full_in_order_and_in_the_partition_of_their_key(records, count, limit, cut):
    batcher, last = codec.Batcher(count, limit), count - 1
    assert batcher.add(rows_of(records[:cut]), -1, last) == []
    batches = batcher.take(False)
    assert batcher.add(iter(rows_of(records[cut:])), -1, last) == []
    size_bytes, rest = batcher.size_bytes, batcher.take(True)
    assert (size_bytes, batcher.size_bytes) == (sum(len(batch[4]) for batch in rest), 0)
    left = {number: [] for number in range(count)}
    for one in records:
        left[last if one.key is None else partition_of(one.key, count)].append(one)
    for number, record_count, first_ms, max_ms, body in batches + rest:
        own, left[number] = left[number][:record_count], left[number][record_count:]
        assert body == body_of(own)
        assert (first_ms, max_ms) == (own[0].timestamp_ms, max(one.timestamp_ms for one in own))
        assert record_count == 1 or HEADER_BYTES + len(body) <= limit
        assert not left[number] or len(build_batch([*own, left[number][0]])) > limit
    assert not any(left.values())


def test_text_and_a_dict_of_headers_are_taken_as_librdkafka_takes_them() -> None:
    batcher = codec.Batcher(2, 1000)
    assert batcher.add([("é", "v", 5, {"a": "b", "c": None})], 1, 0) == []
    record = Record("é".encode(), b"v", (("a", b"b"), ("c", None)), 5)
    assert batcher.take(True) == [(1, 1, 5, 5, body_of([record]))]


@pytest.mark.parametrize(
    "row",
    [
        (1, b"", 0),
        (b"", bytearray(), 0),
        (b"", "\ud800", 0),
        (b"", b"", 1.5),
        (b"", b"", 2**63),
        (b"", b"", 0, [("a", b""), (None, b"")]),
        (b"", b"", 0, ["ab"]),
        (b"", b"", 0, 7),
        (b"", b""),
        [b"", b"", 0],
    ],
    ids=ascii,
)
def test_a_row_of_the_wrong_types_is_returned_and_the_others_are_written(row) -> None:
    batcher = codec.Batcher(1, 1000)
    [(error, refused)] = batcher.add([(b"a", None, 1), row, (b"b", None, 2)], 0, 0)
    assert isinstance(error, TypeError | ValueError | OverflowError)
    assert refused is row
    expected = [Record(b"a", None, (), 1), Record(b"b", None, (), 2)]
    assert batcher.take(True) == [(0, 2, 1, 2, body_of(expected))]


def test_times_too_far_apart_for_one_batch_go_into_two() -> None:
    batcher = codec.Batcher(1, 1000)
    batcher.add([(None, None, -(2**63)), (None, None, 2**63 - 1)], 0, 0)
    assert [batch[1:3] for batch in batcher.take(True)] == [(1, -(2**63)), (1, 2**63 - 1)]


@pytest.mark.parametrize(("partition", "keyless"), [(2, 0), (-2, 0), (-1, 2), (-1, -1)])
def test_a_partition_that_the_topic_lacks_is_an_error(partition, keyless) -> None:
    with pytest.raises(IndexError, match="among 2"):
        codec.Batcher(2, 1000).add([(None, b"", 0)], partition, keyless)


@pytest.mark.parametrize("seed", SEEDS)
def test_damaged_batches_are_judged_as_the_python_codec_judges_them(seed) -> None:
    accepted, refused = fuzz(seed=seed, rounds=2_000)
    assert min(accepted, refused) > 200


@pytest.mark.thorough
@pytest.mark.parametrize("seed", SEEDS)
def test_damaged_values_are_declined_or_read_as_python_reads_them(seed) -> None:
    assert fuzz_values(codec, seed=seed, rounds=1_250) > 200


@pytest.mark.thorough
@pytest.mark.parametrize("seed", SEEDS)
def test_random_dataclasses_are_read_and_written_as_msgspec_does(seed) -> None:
    assert fuzz_dataclasses(codec, seed=seed, rounds=20) > 0


@pytest.mark.parametrize("seed", SEEDS)
def test_random_rows_are_sorted_as_python_sorts_them(seed) -> None:
    fuzz_sorted_rows(codec, seed=seed, rounds=200)


@pytest.mark.thorough
def test_nothing_leaks() -> None:
    tracemalloc.start()
    try:
        sizes = []
        for _ in range(4):
            fuzz(seed=2, rounds=300)
            gc.collect()  # ctypes makes a class for each size of array.
            sizes.append(tracemalloc.get_traced_memory()[0])
        # A leak shows in every round. One of Python's own tables may grow in some.
        assert min(after - before for before, after in pairwise(sizes)) < 5_000
    finally:
        tracemalloc.stop()


def test_both_codecs_refuse_a_negative_record_count_without_a_body() -> None:
    assert not check_batch(changed(GOOD, b"", record_count=-1))


def test_equal_keys_share_a_group_although_they_are_other_objects() -> None:
    keys = [bytes(bytearray(key)) for key in (b"ada", b"bob", b"ada")]
    groups, rest = codec.group_rows(keys, [1, 2, 3], [1, 2, 3], (0, 0, 0, 0), ([4, 5, 6],))
    assert (groups, rest) == (((b"ada", 0, 3, 2, [4, 6]), (b"bob", 0, 2, 1, [5])), [])


def test_a_header_that_is_cut_short_is_refused() -> None:
    with pytest.raises(ValueError, match="cut short"):
        codec.check_records(exactly(GOOD[: HEADER_BYTES - 1]), b"")


def nested_lists(depth: int) -> Shape:
    return Shape(Kind.LIST, (nested_lists(depth - 1),)) if depth else Shape(Kind.INT)


@pytest.mark.parametrize(
    ("shape", "problem"),
    [
        pytest.param(nested_lists(65), "too deep", id="65 levels"),
        pytest.param(Shape(Kind.RECORD, (None,)), "no tuple", id="a part that is no shape"),
        pytest.param(Shape(Kind.LIST), "has one part", id="a list without items"),
    ],
)
def test_an_invalid_shape_is_refused(shape, problem) -> None:
    with pytest.raises(ValueError, match=problem):
        read_columns("json", shape, [b"[]"])


@pytest.mark.parametrize(
    ("column", "problem"),
    [
        pytest.param(Column(3, b"", exactly(bytes(24)), b""), "too short", id="no last offset"),
        pytest.param(Column(9, b"\xff", bytes(80), b""), "too short", id="too few validity bits"),
        pytest.param(Column(-1, b"", bytes(8), b""), "too short", id="a negative length"),
        pytest.param(
            Column(1, b"", struct.pack("2q", 0, 21), exactly(b"a" * 20)),
            "no scalar",
            id="an offset past the data",
        ),
    ],
)
def test_a_column_whose_buffers_do_not_fit_is_refused(column, problem) -> None:
    with pytest.raises(ValueError, match=problem):
        codec.list_cells(Kind.TEXT, column)


def test_an_offset_and_a_time_beyond_64_bits_wrap_around_as_in_java() -> None:
    batch = build_batch([Record(None, None, (), 2**63 - 1)] * 2)
    header = (2**63 - 1).to_bytes(8) + batch[8:HEADER_BYTES]
    body = body_of([Record(None, None, (), 0), Record(None, None, (), 1)])
    records = natively_read(header + body, first_offset=-(2**63))
    assert [(record.offset, record.timestamp_ms) for record in records] == [
        (2**63 - 1, 2**63 - 1),
        (-(2**63), -(2**63)),
    ]


@dataclass
class Bid:
    price: int


def test_a_copy_of_a_dataclass_reader_reads_the_same() -> None:
    reader = codec.DataclassJson(
        ("", 0, None, None, Bid, (("price", 0, int, None, None, ()),)), repr
    )
    assert copy(reader).decode(b'{"price":7}') == Bid(7)


def test_the_value_of_a_message_is_replaced_only_by_bytes_or_none() -> None:
    messages = []
    codec.read_messages(GOOD, GOOD[HEADER_BYTES:], "orders", 0, 0, messages)
    messages[0].set_value(b"new")
    with pytest.raises(TypeError, match="bytes or None"):
        messages[0].set_value("text")
    assert messages[0].value() == b"new"
