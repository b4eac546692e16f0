"""Files as people save them, numbers as they type them, and CSV as a spreadsheet opens it."""

import csv
import io
import json
import subprocess
import sys
from dataclasses import dataclass
from datetime import datetime
from uuid import uuid4

import pytest
from hypothesis import given
from hypothesis import strategies as st

import flowlog as fl
from flowlog.cli.common.options import Seconds
from flowlog.cli.common.output import csv_line
from flowlog.cli.common.record_text import parse_json_record
from flowlog.cli.diagnose.bench.loads import file_payloads
from flowlog.errors import FlowlogError

pytestmark = pytest.mark.thorough

JSONL = ("--format", "jsonl")
e2e = pytest.mark.e2e


@pytest.fixture
def topic(ask):
    name = f"input-{uuid4().hex[:8]}"
    ask("topics", "create", name, "-p", "1", "-c", "max.message.bytes=8000000")
    return name


@pytest.fixture
def errors(run, flowlog_broker):
    """Run a command that ends with this code; return its standard error."""

    def errors(code, *arguments, stdin=b""):
        result = run("-b", flowlog_broker.bootstrap, *arguments, stdin=stdin)
        assert result[0] == code, result
        return result[2]

    return errors


@e2e
def test_saved_files_give_the_records_that_they_show(ask, topic, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    expected = []
    for data, flags, records in (
        ("\ufeffeve:1\r\n\r\neve:2\r\n".encode(), ("-K", ":"), ["eve=1", "eve=2"]),
        ("Eve\r\nZoë\r\n".encode("utf-16"), (), ["=Eve", "=Zoë"]),
        ('\ufeff{"n": 1}\r\n\r\n{"n": 2}\n\n'.encode(), (), ['={"n": 1}', '={"n": 2}']),
        (b'{"value": "x"}\n\n', JSONL, ["=x"]),
        ("Zoë\r".encode("cp1252"), ("--encoding", "cp1252"), ["=Zoë"]),
        (b"\xff\xfe\n\n", ("--encoding", "binary"), ["=\\xff\\xfe", "="]),
        (b"a\0b\0c\n", ("-K", "\\0"), ["a=b\0c"]),
        (b"a\n\n", ("--blank-lines", "keep"), ["=a", "="]),
        (b"a\n\nb\n", ("--blank-lines", "skip"), ["=a", "=b"]),
        (b"\n", (), ["="]),
        (b"x" * 2_000_000, (), ["=" + "x" * 2_000_000]),
    ):
        (tmp_path / "saved").write_bytes(data)
        ask("produce", topic, "~/saved", *flags)
        expected += records
    assert ask("consume", topic, "-e", "-f", "%k=%v").splitlines() == expected


@dataclass
class Order:
    name: str
    price: float
    at: datetime


@e2e
def test_a_saved_order_reaches_a_typed_app_once(ask, topic):
    line = '{"name":"Ada","price":12.5,"at":"2026-03-04T12:00:07Z"}'
    for saved in (f"{line}\n\n", f"\ufeff{line}\r\n"):
        ask("produce", topic, stdin=saved)
    app = fl.App("typed")
    app.topic("orders", value=Order).map(lambda order: order.name, value=str).to("names")
    with app.test() as t:
        for record in ask("consume", topic, "-e", "-o", "jsonl").splitlines():
            t.send_raw("orders", json.loads(record)["value"].encode())
        assert [record.value for record in t.read_raw("names")] == [b"Ada", b"Ada"]


@e2e
def test_lines_that_are_not_utf8_keep_their_bytes_with_one_warning(ask, errors, topic):
    err = errors(0, "produce", topic, stdin=b"Zo\xc3\xab\nZo\xeb\n\xff\n")
    assert err.count("warning") == 1
    assert "line 2 is not UTF-8" in err
    assert "--encoding cp1252" in err
    assert "line 1" in errors(0, "produce", topic, "-K", "\\0", stdin=b"k\0\xfe\n")
    assert errors(0, "produce", topic, "--encoding", "binary", stdin=b"\xfd\n") == ""
    assert "not UTF-8" in errors(1, "produce", topic, *JSONL, stdin=b'{"value": "\xeb"}\n')
    values = ask("consume", topic, "-e").splitlines()
    assert values == ["Zoë", "Zo\\xeb", "\\xff", "\\xfe", "\\xfd"]


@e2e
def test_a_bad_line_says_how_many_records_were_written(errors, topic):
    err = errors(1, "produce", topic, "--encoding", "utf-8", stdin=b"a\nb\nZo\xeb\n")
    assert "line 3: not UTF-8 (byte 0xeb); 2 records written before it" in err
    assert "--encoding cp1252" in err
    err = errors(1, "produce", topic, "--max-line-size", "3", stdin="a\nlong\n")
    assert "line 2: longer than the limit of 3 bytes; 1 record written" in err
    err = errors(1, "produce", topic, *JSONL, stdin='{"value": "a", "timestamp_ms": 1798365687}')
    assert "in seconds" in err
    assert "retention" not in err


@e2e
@pytest.mark.parametrize(
    ("start", "size", "message"),
    [(b"x", 200_000_000, "limit of 33,554,432 bytes"), (b"[" * 100_000, 100_000, "500 levels")],
    ids=["long", "deep"],
)
def test_limits_hold_with_little_memory(flowlog_broker, topic, tmp_path, start, size, message):
    with (tmp_path / "input").open("wb") as file:
        file.write(start)
        file.truncate(size)
    limited = ["sh", "-c", 'ulimit -v 524288 && exec "$@"', "-", sys.executable, "-m", "flowlog"]
    arguments = ["produce", topic, file.name, *JSONL, "-b", flowlog_broker.bootstrap]
    result = subprocess.run([*limited, *arguments], capture_output=True, text=True, check=False)
    assert result.returncode == 1
    assert message in result.stderr


@given(st.from_regex(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][-+]?[0-9]+)?|NaN", fullmatch=True))
def test_numbers_are_stored_as_they_were_typed(number):
    value = f'{{"a": [{number}, "é", true, null], "b": 1.10, "c": 1e400, "d": {"9" * 5000}}}'
    record = parse_json_record(f'{{"key": {number}, "value": {value}}}')
    assert (record.key, record.value) == (number.encode(), value.encode())


def test_nesting_has_a_stated_limit():
    assert len(parse_json_record('{"value": ' + "[" * 500 + "]" * 500 + "}").value) == 1000
    for depth in (501, 100_000):
        with pytest.raises(FlowlogError, match="limit of 500 levels"):
            parse_json_record('{"value": ' + "[" * depth + "]" * depth + "}")


@pytest.mark.parametrize(
    ("zeros", "unit", "name"), [(0, "s", "seconds"), (6, "us", "micro"), (9, "ns", "nano")]
)
def test_a_timestamp_in_another_unit_is_refused_until_the_unit_is_given(zeros, unit, name):
    fields = {"value": "a", "timestamp_ms": 1_795_348_800 * 10**zeros}
    with pytest.raises(FlowlogError, match=f"in {name}"):
        parse_json_record(json.dumps(fields))
    record = parse_json_record(json.dumps(fields), timestamp_unit=unit)
    assert record.timestamp_ms == 1_795_348_800_000
    copied = parse_json_record(json.dumps({**fields, "offset": 0}))
    assert copied.timestamp_ms == fields["timestamp_ms"]


def test_csv_marks_formulas_as_text_and_leaves_numbers():
    formulas = ["=1+1", "+49 30", "-1+1", "@SUM(A1)", "\tx", "\rx", " =1"]
    line = csv_line([*formulas, ["=1", 2], -1, -1.5, "-1.10", "a\nb"], escape=False)
    assert list(csv.reader(io.StringIO(line, newline=""))) == [
        [*(f"'{text}" for text in formulas), "'=1 2", "-1", "-1.5", "-1.10", "a\nb"]
    ]


@e2e
def test_consume_writes_csv_and_a_copy_keeps_numbers(ask, topic):
    assert ask("consume", topic, "-e", "-o", "csv").startswith("topic,partition,offset,")
    ask("produce", topic, *JSONL, stdin='{"key": "=1+1", "value": {"a": 1.10, "b": 1e400}}')
    ask("produce", topic, *JSONL, stdin=ask("consume", topic, "-e", "-o", "jsonl"))
    rows = csv.DictReader(io.StringIO(ask("consume", topic, "-e", "-o", "csv")))
    assert [(r["key"], r["value"]) for r in rows] == [("'=1+1", '{"a": 1.10, "b": 1e400}')] * 2


@e2e
def test_deleting_commands_say_what_they_understood_and_how_much_goes(ask, errors, topic):
    ask("produce", topic, stdin="a\nb\nc\n")
    trim = ("topics", "trim", topic, "--before")
    assert "may be a date" in errors(2, *trim, "@20261201000000", "--execute")
    assert "may be a date" in errors(2, *trim, "20261227", "--execute")
    assert "may be a time zone" in errors(2, *trim, "@2026-12-27+01:00", "--execute")
    assert "2199-12-31T23:00:00.000Z (in the future) deletes up to 3 of 3 records: all" in errors(
        0, *trim, "@2200-01-01T00:00+01:00"
    )
    assert "2 offsets before the end deletes up to 1 of 3" in errors(0, *trim, "-2", "--execute")
    reset = ("groups", "reset", topic, "-t", topic, "--to")
    assert "to the end skips up to 2 records" in errors(0, *reset, "end", "--execute")
    assert "to offset 2 skips up to 0 records and repeats up to 1" in errors(0, *reset, "2")
    assert f"deletes its 1 committed offset in {topic}" in errors(1, "groups", "delete", topic)
    assert "with up to 2 records" in errors(1, "topics", "delete", topic)


@e2e
def test_records_are_printed_as_utf8_in_any_locale(ask, topic, monkeypatch):
    ask("produce", topic, stdin="Zoë\n")
    printed = io.BytesIO()
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(printed, encoding="ascii"))
    ask("consume", topic, "-e")
    assert printed.getvalue() == "Zoë\n".encode()


def test_payload_files_may_be_saved_text_or_binary(tmp_path):
    path = tmp_path / "payloads"
    for data, payload in (("a\r\n".encode("utf-16"), b"a"), (b"\x80\r\n", b"\x80\r")):
        path.write_bytes(data)
        assert next(file_payloads(str(path), "\n")) == payload


def test_seconds_may_have_a_unit():
    assert [Seconds(min=0)(text) for text in ("1.5", "500ms", "2m")] == [1.5, 0.5, 120]
