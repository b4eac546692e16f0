"""Gives random shapes and damaged values to the native readers of values. `fuzz.py` runs it."""

import ctypes
import json
import struct
from random import Random

from flowlog.records.shapes import Column, Kind, Shape

JSON_CELLS = [
    *("null", "true", "false", "True", "0", "-0", "7", "-12", "01", "+1", "1.", "1.0", "-0.0", "0.5", "1e3", "1E-7"),
    *("9007199254740993", "9223372036854775807", "9223372036854775808", "-9223372036854775808", "1" * 21),
    *("0.30000000000000004", "0.123456789012345678", "123456.789e20", "1e23", "1e-400", "1e999", "NaN"),
    *('""', '"x"', '"7"', '"1.50"', '"QQ=="', '"é€😀 and more than eight"', r'"\"\\\/\b\f\n\r\t\u0000"', '"\t"'),
    *(r'"\u00e9\u20AC\ud83d\ude00"', r'"\ud83d"', r'"\udc00"', r'"\x"', '"2026-01-02"', '"2026-02-30"', '"PT1S"'),
    *('"2026-01-02T03:04:05"', '"2026-01-02T03:04:05.5+01:00"', '"10:00:01"', f'"{"a" * 32}"'),
    *("[]", "[ 1 , 2 ]", "[1,]", "[null]", '["2026-01-02"]', "[[0.5],{}]", "[" * 70 + "]" * 70),
    *("{}", '{"a":1}', '{ "b" : 2 , "a" : null }', '{"a":1,"a":2}', '{"a":"x"}', '{"a":1,}', "{1:1}"),
]  # fmt: skip
_PIECES = [
    *(bytes([one]) for one in b'\0\1\2\3\x08\x0a\x12\x7f\x80\xff"\\,:{}[] 0-.e'),
    *(b"", b"\xff" * 9 + b"\1", b"\xfe\xff\xff\xff\x1f", b"\xed\xa0\x80", b"\xc0\x80", b"\xf4\x90\x80\x80"),
]  # fmt: skip


def damaged(value: bytes, random: Random) -> bytes:
    at, other = random.randint(0, len(value)), random.randint(0, len(value))
    piece = random.choice([*_PIECES, random.randbytes(1)])
    match random.randrange(8):
        case 0:
            return value[:at]
        case 1:
            return value[:at] + value[other:]
        case 2 | 3:
            return value[:at] + piece + value[at + random.randrange(2) :]
    return value[:at] + piece + value[at + len(piece) :]


def some_shape(random: Random, name: str = "", depth: int = 0) -> Shape:
    kind = random.choice([*Kind, *[Kind.RECORD] * 4] if depth < 3 else list(Kind)[: Kind.LIST])
    names = "ab" if kind >= Kind.RECORD else "a" if kind >= Kind.LIST else ""
    parts = tuple(some_shape(random, one, depth + 1) for one in names)
    flags = (random.random() < share for share in (0.9, 0.5, 0.1, 0.1))
    return Shape(kind, parts, name, *flags, random.randrange(3), random.randrange(3))


def fuzz_values(codec, *, seed: int, rounds: int) -> int:
    """How many values were accepted. The tests of frames compare what they are read as."""
    random, accepted = Random(seed), 0
    for _ in range(rounds):
        shape, encoding = some_shape(random), random.choice(["json", "avro", "protobuf"])
        for _ in range(8):
            value = bytes(random.choices(b"\0\0\1\2\2\4\x08\x0a\x0d\x12", k=random.randrange(9)))
            value = random.choice(JSON_CELLS).encode() if encoding == "json" else value
            value = damaged(value, random) if random.randrange(2) else value
            # ctypes keeps up to 16 bytes within its object, which would hide a read past their end.
            data = (ctypes.c_char * (17 + len(value))).from_buffer_copy(bytes(17) + value)
            values = Column(1, b"", struct.pack("2q", 0, len(data)), data)
            if (found := codec.read_values(encoding, shape, values, 17, Column)) is None:
                continue
            accepted += 1
            many = codec.read_values(encoding, shape, [value, None] * 100, 0, Column)
            assert (found.length, many.length) == (1, 200)
            if encoding == "json":
                expected = json.loads(value.decode())
                if shape.kind in (Kind.BOOL, Kind.INT, Kind.FLOAT, Kind.TEXT):
                    assert codec.list_cells(shape.kind, many) == [expected, None] * 100, value
    return accepted
