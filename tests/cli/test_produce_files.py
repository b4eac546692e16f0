"""`flowlog produce` of whole files."""

import gzip
import json
from decimal import Decimal
from uuid import uuid4

import pytest

from flowlog.cli.data import produce_rows, produce_writer
from flowlog.io.reading.csv import table as csv_table
from tests.io.test_files import parquet_of

pytestmark = pytest.mark.thorough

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


def test_a_first_row_of_data_is_loaded(load):
    code, err, records = load("a.csv", b'.05,9/30/16,"1,2"\n12.5,1/2/16,"3,10"\n', "--format=csv")
    assert (code, records[0]) == (0, '{"column_1":0.05,"column_2":"2016-09-30","column_3":"1,2"}')
    for text in "--names", "has no century", "'1,2' in column 'column_3'", "--decimal ','":
        assert text in err


@pytest.mark.parametrize(
    ("data", "first", "warning"),
    [
        (b"land,2019,2020\nx,5,1999\ny,6,7\n", '{"land":"x","2019":5,"2020":1999}', ""),
        (b"2000,2005,2010\n1800,1900,1850\n", '{"2000":1800,"2005":1900,"2010":1850}', ""),
        (b"land,2019\nx,5\n", '{"land":"x","2019":5}', "if it is data, give --no-header"),
        (b"land,1/22/20\nx,5\n", '{"land":"x","1/22/20":5}', "if it is data"),
        (b"x,2019\ny,2020\n", '{"column_1":"x","column_2":2019}', "looks like data"),
        (b"a,a,a_2\n1,2,3\n", '{"a":1,"a_3":2,"a_2":3}', "column 2 is named 'a_3'"),
        (b",column_1\n1,2\n", '{"column_1":1,"column_1_2":2}', "is repeated"),
        (b"Ada,London\nBob,Paris\n", '{"Ada":"Bob","London":"Paris"}', "(Ada, London); if it is"),
        (b"Ada,NA\nBob,5\n", '{"Ada":"Bob","NA":5}', "if it is data"),
        (b"name,paid\nBob,true\n", '{"name":"Bob","paid":true}', ""),
        (b"shelf\n01-14-03\n", '{"shelf":"2003-01-14"}', "--column 'shelf=text' keeps the text"),
        (b"a,n\nx,(5)\n", '{"a":"x","n":-5}', "is taken for a number, and written as -5"),
        (b"at\n3/25/2026 1:05 PM\n", '{"at":"2026-03-25T13:05:00"}', "'3/25/2026 1:05 PM' in"),
        (b"at\n2026-03-25 13:05\n", '{"at":"2026-03-25T13:05:00"}', ""),
    ],
)
def test_each_guess_about_a_header_or_a_spelling_is_named(load, data, first, warning):
    code, err, records = load("a.csv", data, "--format=csv")
    assert (code, records[0], warning in err if warning else not err) == (0, first, True), err


def test_an_option_that_names_the_header_or_a_column_ends_the_doubt(load):
    for option in "--header-line=1", "--key-column=name", "--column=name=text":
        assert load("a.csv", b"name\nAda\n", "--format=csv", option) == (0, "", ['{"name":"Ada"}'])
    assert load("a.csv", b"Ada\n", "--format=csv", "--no-header") == (0, "", ['{"column_1":"Ada"}'])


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


def test_the_options_that_the_errors_name_settle_a_change_of_the_clocks(load):
    data, options = (
        b"at\n2026-11-01 01:30\n2026-03-08 02:30\n",
        ["--format=csv", "--tz=America/New_York"],
    )
    for advice in "--ambiguous 'second'", "--nonexistent 'shift_forward'":
        code, err, records = load("a.csv", data, *options)
        assert (code != 0, advice in err, records) == (True, True, [])
        options += advice.replace("'", "").split()
    assert load("a.csv", data, *options)[2] == [
        '{"at":"2026-11-01T01:30:00-05:00"}',
        '{"at":"2026-03-08T03:00:00-04:00"}',
    ]
