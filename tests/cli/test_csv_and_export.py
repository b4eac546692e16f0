"""`flowlog produce --format csv` and `flowlog export`."""

import csv
import gzip
import io
import json
import subprocess
import sys
from uuid import uuid4

import pytest
from confluent_kafka import Producer

from flowlog.cli.apps import state
from flowlog.cli.data import export_csv
from tests.registry.serving import serving

pytestmark = pytest.mark.thorough


@pytest.fixture
def topic(ask):
    ask("topics", "create", name := f"t-{uuid4().hex[:8]}", "-p", "1")
    return name


@pytest.fixture
def attempt(run, flowlog_broker):
    return lambda *arguments, **options: run("-b", flowlog_broker.bootstrap, *arguments, **options)


def test_csv_columns_get_the_type_that_fits_all_their_cells(ask, attempt, topic, tmp_path):
    text = (
        "Sales\n\nZip;Id;Phone;Price;Day;Paid;Size;Code\n"
        "12345;1;+4930123;1.234;01.02.2026;TRUE;1;5\n"
        "01234;12345678901234567890;+4930124;0,10;25.02.2026;false;2;6\n"
        "99999;3;+4930125;;;;big;7\n"
    )
    (path := tmp_path / "a.csv.gz").write_bytes(gzip.compress(text.encode("utf-16")))
    options = "--format", "csv", "--key-column", "zip", "--column", "code=text"
    code, _, err = attempt("produce", topic, str(path), *options)

    assert code == 0
    assert "the header is line 3" in err
    assert "line 6: 'big' in column 'Size' is no number" in err
    assert "--column 'Size=number'" in err
    assert ask("consume", topic, "-e", "-f", "%k %v").splitlines() == [
        '12345 {"Zip":"12345","Id":"1","Phone":"+4930123","Price":1234,"Day":"2026-02-01","Paid":true,"Size":"1","Code":"5"}',
        '01234 {"Zip":"01234","Id":"12345678901234567890","Phone":"+4930124","Price":0.10,"Day":"2026-02-25","Paid":false,"Size":"2","Code":"6"}',
        '99999 {"Zip":"99999","Id":"3","Phone":"+4930125","Price":null,"Day":null,"Paid":null,"Size":"big","Code":"7"}',
    ]


def test_a_csv_file_with_a_problem_writes_nothing_and_names_the_option(ask, attempt, topic):
    for text, line, option in [
        ("a,b\nx,2026-01-01\ny,01/02/2026\n", "line 3", "--dates 'day-first'"),
        ("a;b\nx;1\ny;1,234\n", "line 3", "--decimal '.' or --decimal ','"),
        ("K;B;N\nA;1,5;x\nB;2,5\nC;3,5;y;z\n", "line 1", "--separator ',' or --separator ';'"),
        (b"a,b\nx,1\nK\xf6ln,2\n", "line 3", "--encoding"),
        ("a,b\nx,1\ny\nz,3\n", "line 3", "--skip-bad-rows"),
    ]:
        code, _, err = attempt("produce", topic, "--format", "csv", stdin=text)
        assert (code, line in err, option in err) == (1, True, True), err
    ask("produce", topic, "--format", "csv", "--skip-bad-rows", stdin=text)
    assert ask("consume", topic, "-e") == '{"a":"x","b":1}\n{"a":"z","b":3}\n'
    assert attempt("produce", topic, "--decimal", ",")[0] == 2


def test_tz_gives_times_their_zone(ask, attempt, topic):
    options = "produce", topic, "--format", "csv", "--tz"
    ask(*options, "Asia/Tokyo", stdin="at\n2026-03-25 15:00\n")
    assert ask("consume", topic, "-e") == '{"at":"2026-03-25T15:00:00+09:00"}\n'
    assert "'Tokio' is not known" in attempt(*options, "Tokio", stdin="a\nx\n")[2]


@pytest.fixture
def mixed(topic, flowlog_broker):
    producer = Producer({"bootstrap.servers": flowlog_broker.bootstrap})
    for key, value in [
        ("a", b'{"n": 1, "big": 12345678901234567890123, "text": "=1+1", "x": 1.10}'),
        ("b", b'{"n": -2, "text": "a\\r\\nb", "_key": 5, "late": {"k":\n[1]}, "x": NaN}'),
        (b"\xff", b"\xfe"),
        ("a", None),
        (None, b"007"),
    ]:
        producer.produce(topic, value, key)
    assert producer.flush(60) == 0
    return topic


def test_csv_has_every_column_and_no_formula_and_loses_nothing(attempt, ask, mixed, tmp_path):
    code, _, err = attempt("export", mixed, str(path := tmp_path / "out.csv"))

    with path.open(newline="") as file:
        rows = [{name: cell for name, cell in row.items() if cell} for row in csv.DictReader(file)]
    assert [
        (row.pop("_offset"), row.pop("_partition"), row.pop("_timestamp")[-1]) for row in rows
    ] == [(str(offset), "0", "Z") for offset in range(5)]
    assert rows == [
        {"_key": "a", "n": "1", "big": "12345678901234567890123", "text": "'=1+1", "x": "1.10"},
        {
            "_key": "b",
            "n": "-2",
            "text": "a\r\nb",
            "value._key": "5",
            "late": '{"k": [1]}',
            "x": "NaN",
        },
        {"_key_base64": "/w==", "_value_base64": "/g=="},
        {"_key": "a", "_deleted": "true"},
        {"value": "007"},
    ]
    assert code == 0
    assert "1 value could not be decoded" in err
    assert f"offset 2 of {mixed}-0" in err
    options = "--format", "csv", "--to", "1", "--values-only", "--keep-formulas"
    assert (
        ask("export", mixed, *options) == "n,big,text,x\r\n1,12345678901234567890123,=1+1,1.10\r\n"
    )


def test_json_lines_keep_their_digits_and_parquet_has_exact_types(ask, mixed, tmp_path):
    import pyarrow.parquet

    ask("export", mixed, str(path := tmp_path / "out.jsonl.gz"), "--values-only")
    lines = gzip.decompress(path.read_bytes()).splitlines()
    assert lines[0] == b'{"n":1,"big":12345678901234567890123,"text":"=1+1","x":1.10}'
    assert len(list(map(json.loads, lines))) == 5

    ask("export", mixed, str(path := tmp_path / "out.parquet"))
    table = pyarrow.parquet.read_table(path)
    types = [str(table[name].type) for name in ("_timestamp", "n", "big", "x", "_deleted")]
    assert types == ["timestamp[us, tz=UTC]", "int64", "decimal128(23, 0)", "double", "bool"]
    assert table["n"].to_pylist() == [1, -2, None, None, None]
    assert [table[f"_{part}_base64"][2].as_py() for part in ("key", "value")] == ["/w==", "/g=="]


def test_csv_goes_to_avro_and_back(ask, attempt, topic, tmp_path):
    fields = [{"name": "id", "type": "string"}, {"name": "price", "type": "double"}]
    schema = tmp_path / "sale.avsc"
    schema.write_text(json.dumps({"type": "record", "name": "Sale", "fields": fields}))
    with serving() as registry:
        options = "--format", "csv", "--registry", registry.url
        ask("produce", topic, *options, "--value-schema", str(schema), stdin="id;price\n007;1,5\n")
        assert ask("export", topic, *options, "--values-only") == "id,price\r\n007,1.5\r\n"
        loading = "produce", topic, *options, "--value-schema", str(schema)
        ask(*loading, stdin="id;price\n7;1,5\n")
        assert ask("consume", topic, "-e", *options[2:]).endswith('{"id":"7","price":1.5}\n')
        code, _, err = attempt(*loading, stdin="id;price\n7;1\n8;free\n")
        assert (code, "line 3: 'free' in column 'price'" in err) == (1, True), err


def test_an_export_leaves_out_aborted_records(ask, topic, flowlog_broker):
    producer = Producer({"bootstrap.servers": flowlog_broker.bootstrap, "transactional.id": topic})
    producer.init_transactions(60)
    for value, end in [("no", producer.abort_transaction), ("yes", producer.commit_transaction)]:
        producer.begin_transaction()
        producer.produce(topic, value)
        producer.flush(60)
        end(60)
    producer.begin_transaction()  # It can write only when the last marker is there.
    producer.produce(topic, "open")
    producer.flush(60)
    assert ask("export", topic, "--values-only") == '{"value":"yes"}\n'
    producer.abort_transaction(60)


def test_a_failed_export_keeps_the_old_file(attempt, mixed, tmp_path, monkeypatch):
    (path := tmp_path / "out.csv").write_text("old")
    monkeypatch.setattr(export_csv, "COLUMNS_MAX", 8)
    code, _, err = attempt("export", mixed, str(path))
    assert (code, "different fields" in err) == (1, True)
    assert (list(tmp_path.iterdir()), path.read_text()) == ([path], "old")


def test_a_terminal_shows_progress(attempt, mixed, tmp_path, monkeypatch):
    class Terminal(io.StringIO):
        def isatty(self):
            return True

    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setattr(sys, "stderr", terminal := Terminal())
    attempt("export", mixed, str(tmp_path / "out.jsonl"))
    attempt("produce", mixed, "--format", "csv", stdin="a\nx\ny\n")
    assert "5 of 5" in terminal.getvalue()
    assert "2 of 2" in terminal.getvalue()


def test_a_tables_values_are_spread_over_columns(run, monkeypatch):
    entries = [{"key": "a", "value": {"n": 1}}, {"key": "b", "value": {"n": 2, "key": "k"}}]
    answer = {"entries": entries, "next": None}
    monkeypatch.setattr(state, "query_worker", lambda *_, **__: answer)
    expected = ["key,n,value.key", "a,1,", "b,2,k"]
    assert run("export", "totals", "--table", "--format", "csv")[1].split() == expected
    assert run("state", "scan", "totals", "-o", "csv")[1].split() == expected


def test_export_and_sql_write_the_same_parquet(ask, topic, tmp_path):
    import pyarrow.parquet

    rows = (
        '{"x":1.5,"day":"2026-01-02","s":{"l":[1]},"j":1}\n{"x":NaN,"d":90071992547409.93,"j":[]}\n'
    )
    ask("produce", topic, "-H", "a=b", stdin=rows)
    ask("export", topic, str(packed := tmp_path / "a.parquet.gz"))
    ask("sql", f'from "{topic}"', "--file", path := str(tmp_path / "b.parquet"))
    exported = pyarrow.parquet.read_table(io.BytesIO(gzip.decompress(packed.read_bytes())))
    queried = pyarrow.parquet.read_table(path).select(exported.column_names)
    assert (exported.schema, str(exported.to_pylist())) == (
        queried.schema,
        str(queried.to_pylist()),
    )
    assert (str(exported["x"].type), str(exported["d"][1])) == ("double", "90071992547409.93")


@pytest.mark.parametrize("form", ["csv", "jsonl"])
def test_an_export_as_text_needs_no_extra(ask, mixed, flowlog_broker, form):
    code = "import sys; sys.modules.update(pyarrow=None, duckdb=None, fastavro=None); from flowlog.cli.main import main; main()"
    words = "export", mixed, "--format", form
    out = subprocess.check_output(
        [sys.executable, "-c", code, "-b", flowlog_broker.bootstrap, *words]
    )
    assert out.decode() == ask(*words)
