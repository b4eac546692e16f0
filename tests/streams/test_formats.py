"""Stored data says which format it has: a later one is refused, and keys keep their spelling."""

import json
from datetime import date
from typing import NewType
from uuid import UUID

import msgspec
import pytest

import flowlog as fl
from flowlog.streams.formats import FORMAT, NewerFormatError
from flowlog.streams.progress.watermarks import pack_watermark, read_watermark
from flowlog.streams.serdes.resolve import key_serde_for
from flowlog.streams.state.rocks import RocksStore
from flowlog.streams.stored.changelog import decode_inputs
from flowlog.streams.stored.positions import decode_position

ID = UUID(int=7)


@pytest.mark.parametrize(
    ("read", "data"),
    [
        (decode_position, json.dumps({"flowlog": FORMAT + 1, "t": []})),
        (decode_position, json.dumps({"flowlog": 11, "af": FORMAT + 1, "t": []})),
        (decode_inputs, msgspec.msgpack.encode([3, {}])),
        (read_watermark, pack_watermark(0, 0, 16) + b"more"),
    ],
)
def test_a_later_format_is_refused(read, data):
    with pytest.raises(NewerFormatError, match=rf"has format (3|{FORMAT + 1}),"):
        read(data)


def test_a_store_of_a_later_format_is_refused_untouched(tmp_path):
    RocksStore(tmp_path).close()
    assert (tmp_path / "format").read_text() == "2\n"
    (tmp_path / "format").write_text("3\n")
    (tmp_path / "db" / "CURRENT").write_text("would count as damage")

    def files():
        return {path: path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()}

    before = files()
    with pytest.raises(NewerFormatError):
        RocksStore(tmp_path)
    assert files() == before


@pytest.mark.parametrize(
    ("key_type", "key", "first", "current"),
    [
        (UUID, ID, f'"{ID}"'.encode(), str(ID).encode()),
        (date | None, date(2026, 1, 2), b'"2026-01-02"', b"2026-01-02"),
        (NewType("Code", str), 'a"b', b'"a\\"b"', b'a"b'),
        (tuple[str, float], ("x", 5), b'["x",5]', b'["x",5.0]'),
        (
            fl.Windowed[date],
            fl.Windowed(date(2026, 1, 2), 0, None),
            b'"2026-01-02"' + bytes(8),
            b"2026-01-02" + bytes(8),
        ),
    ],
)
def test_code_that_holds_a_key_serde_follows_its_spelling(key_type, key, first, current):
    serde, other = key_serde_for(key_type), key_serde_for(key_type)
    encode, decode = serde.encode, serde.decode
    for is_first, data in ((True, first), (False, current)):
        serde.choose(is_first=is_first)
        assert (encode(key), decode(data)) == (data, key)
        assert other.encode(key) == current


def test_a_new_app_reads_the_quoted_keys_in_an_old_topic():
    assert key_serde_for(UUID).decode(f'"{ID}"'.encode()) == ID
