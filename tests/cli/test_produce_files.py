"""`flowlog produce` of whole files."""

import gzip
import json
from decimal import Decimal
from uuid import uuid4

import pytest

from flowlog.cli import produce_rows, produce_writer
from flowlog.io import csv_table
from tests.io.test_files import parquet_of

LINES = b'{"shop":"a","price":9.50}\n{"shop":"b","price":90071992547409.93}\n'


@pytest.fixture
def load(run, ask, flowlog_broker, tmp_path):
    """Returns the exit code, the messages, and the records of a new topic."""

    def load(name, data, *options, topic=("-p", "1"), shown="%v"):
        ask("topics", "create", own := f"t-{uuid4().hex[:8]}", *topic)
        (path := tmp_path / name).write_bytes(data)
        code, _, err = run("-b", flowlog_broker.bootstrap, "produce", own, str(path), *options)
        return code, " ".join(err.split()), ask("consume", own, "-e", "-f", shown).splitlines()

    return load


@pytest.mark.parametrize("name", ["a.jsonl.gz", "a.json", "a.parquet", "a.csv"])
def test_each_kind_of_file_loads_with_all_its_digits(load, name):
    prices = [Decimal("9.50"), Decimal("90071992547409.93")]
    data, *options = {
        "a.jsonl.gz": [gzip.compress(LINES[:9]) + gzip.compress(LINES[9:])],
        "a.json": [
            b"[\n%s]" % LINES.replace(b"\n", b",", 1).replace(b":", b":\n"),
            "--key-column=shop",
        ],
        "a.parquet": [parquet_of(shop=["a", "b"], price=prices), "--key-column=shop"],
        "a.csv": [b"a,+9.50\nb,90071992547409.93", "--format=csv", "--names=shop,price"],
    }[name]
    keys = "ab" if "--key-column=shop" in options else ["", ""]
    expected = [key + line for key, line in zip(keys, LINES.decode().split(), strict=True)]
    assert load(name, data, *options, shown="%k%v") == (0, "", expected)


def test_a_first_row_of_data_is_loaded_but_a_header_of_years_is_not_guessed(load):
    code, err, records = load("a.csv", b'.05,9/30/16,"1,2"\n12.5,1/2/16,"3,10"\n', "--format=csv")
    assert (code, records[0]) == (0, '{"column_1":0.05,"column_2":"2016-09-30","column_3":"1,2"}')
    for text in "--names", "has no century", "'1,2' in column 'column_3'", "--decimal ','":
        assert text in err
    code, err, records = load("a.csv", b"land,2019\nx,5\n", "--format=csv")
    assert (code, "--no-header" in err, records) == (1, True, [])


@pytest.mark.parametrize(
    ("data", "options", "problem"),
    [
        (b"a,b\nx,1\n%s,2\n" % (b"y" * 2**21), ["--format=csv"], "line 3: a record of 2,097,166"),
        (b"a,b\nx,1\n" + b"y" * 2**21, ["--format=csv", "--max-line-size=1MB"], "line 3: longer"),
        (LINES + b"{oops}\n", ["--format=json"], "line 3: it is not JSON"),
        (b'[{"a": NaN}, {"b": 1}]', ["--format=json", "--key-column=a"], "row 2: it has no field"),
        (gzip.compress(LINES)[:-4], ["--format=json"], "is damaged"),
    ],
    ids=["cell", "line", "json", "key", "gzip"],
)
def test_a_file_with_a_bad_row_writes_nothing(load, data, options, problem):
    code, err, records = load("a", data, *options)
    assert (code, problem in err, records) == (1, True, []), err


def test_a_line_that_is_too_large_fails_alone_and_a_refused_batch_ends_the_load(load):
    code, err, records = load("a", b"a\n%s\nb\n" % (b"y" * 2**21))
    assert (code, "line 2" in err, records) == (1, True, ["a", "b"])
    code, err, records = load("a", b"a\n", topic=("--config", "cleanup.policy=compact"))
    assert (code, "0 records written" in err, records) == (1, True, [])


@pytest.mark.thorough
def test_batches_and_single_records_agree_when_a_late_cell_changes_a_type(load, monkeypatch):
    monkeypatch.setattr(csv_table, "BLOCK_BYTES", 2**14)
    rows = "".join(f"{at},{at % 7},{'x' * 60}\n" for at in range(3000))
    data = f"n,zip,note\n{rows}short\n3000,007,\n".encode()
    options = "--format=csv", "--key-column=n", "--skip-bad-rows", "-H", "a=b", "--count=3005"

    def loaded():
        code, err, records = load(
            "a.csv", data, *options, topic=("-p", "3"), shown="%p %o %k %h %v"
        )
        assert (code, err.count("skipped"), "line 3003: '007'" in err) == (0, 1, True), err
        return sorted(records)

    in_batches = loaded()
    assert [type(json.loads(one.split()[-1])["zip"]) for one in in_batches] == [str] * 3005
    monkeypatch.setattr(produce_writer, "can_write_batches", lambda _: False)
    monkeypatch.setattr(produce_rows, "SPOOL_BYTES_MAX", 100_000)
    assert loaded() == in_batches
