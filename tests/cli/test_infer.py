"""`flowlog infer`: what it prints is run, and reads the data."""

import ast
import csv
import io
import json
import shlex
import sys
from datetime import UTC, date, datetime
from decimal import Decimal
from types import ModuleType
from uuid import uuid4

import pytest

import flowlog as fl
from flowlog.errors import FlowlogError
from tests.io.driving import Driver
from tests.io.test_files import parquet_of
from tests.registry.serving import serving

ODD_NAMES = [
    *("class", "None", "2019", "Preis (€)", "a b", "a_b", "A-B", "date", "int", "field", "mro"),
    *("__init__", "_id", "\ufb01le", "file", "?", "\u202egnp", "Sale", "self", "it's"),
    "x: int = print('run') #",
]


@pytest.fixture
def execute(monkeypatch):
    def execute(text):
        monkeypatch.setitem(sys.modules, "printed", module := ModuleType("printed"))
        calls = {
            ast.unparse(one.func) for one in ast.walk(ast.parse(text)) if isinstance(one, ast.Call)
        }
        assert all(
            one.startswith(("fl.", "app.", "dataclass", "field", "FieldType")) for one in calls
        )
        exec(compile(text, "printed", "exec", dont_inherit=True), vars(module))
        return module

    return execute


@pytest.fixture
def infer(run, execute, tmp_path, monkeypatch):
    """Returns the printed text, the warnings, and the rows that it reads, as tuples."""
    monkeypatch.chdir(tmp_path)
    sources, files = [], fl.io.files

    def noting(*arguments, **options):
        sources.append(files(*arguments, **options, settle="0s"))
        return sources[-1]

    monkeypatch.setattr(fl.io, "files", noting)

    def infer(contents, *arguments):
        for name, data in contents.items():
            (tmp_path / name).parent.mkdir(exist_ok=True)
            (tmp_path / name).write_bytes(data.encode() if isinstance(data, str) else data)
        code, out, err = run("infer", *(arguments or contents))
        assert code == 0, err
        execute(out).app.topology()
        driver = Driver(sources[-1])
        driver.poll()
        driver.stop()
        assert bool(driver.bad_rows) == ("bad rows" in err)
        return out, err, list(map(plain, driver.values))

    return infer


def plain(value):
    if isinstance(value, list):
        return list(map(plain, value))
    names = getattr(value, "__struct_fields__", None) or getattr(value, "__dataclass_fields__", ())
    return tuple(plain(getattr(value, name)) for name in names) if names else value


def test_a_csv_file_gets_its_class_and_its_options(infer):
    text = "Sales\n\nOrder ID;Preis (€);Day;Paid;n\n007;1.234,5;25.03.2026;TRUE;1\n8;2;01.02.2026;false;\n"
    out, _, rows = infer({"sales-2026.csv": text})
    assert out == (
        "from dataclasses import dataclass\nfrom datetime import date\n\nimport flowlog as fl\n\n\n"
        "@dataclass\nclass Sale:\n    order_id: str\n    preis: float\n    day: date\n    paid: bool\n"
        '    n: int | None\n\n\napp = fl.App("app")\nsales = app.source(\n    "sales",\n'
        '    fl.io.files(\n        "sales-2026.csv",\n        value=Sale,\n'
        '        columns={"preis": "Preis (€)"},\n        dates="day-first",\n    ),\n)\n'
    )
    assert rows == [
        ("007", 1234.5, date(2026, 3, 25), True, 1),
        ("8", 2, date(2026, 2, 1), False, None),
    ]


def test_all_files_count(infer):
    contents = {
        "in/a.csv": "id,Day,n,zip,paid\n1,01/02/2026,1,12345,\n",
        "in/b.csv": "day,id,n,zip,paid,date\n25/02/2026,2,1.5,01234,true,2026-01-01\n",
        "in/c.csv": "",
    }
    assert infer(contents, "in")[2] == [
        (1, date(2026, 2, 1), 1.0, "12345", None, None),
        (2, date(2026, 2, 25), 1.5, "01234", True, date(2026, 1, 1)),
    ]


@pytest.mark.parametrize(
    ("data", "options", "rows"),
    [
        ("a,1\nb,2\n", [], [("a", 1), ("b", 2)]),
        ("a,1\nb,2\n", ["--names", "Shop,n (€)"], [("a", 1), ("b", 2)]),
        ("n,n,\n1,2,3\n", ["--header-line=1"], [(1, 2)]),
        (",a,n\n0,x,0.1234567890123456789\n", [], [("x", Decimal("0.1234567890123456789"))]),
        ("a,n\nx,nan\ny\nz,1\n", ["--column", "n=text"], [("x", "nan"), ("z", "1")]),
        ('a,n\nx,"[1, 2]"\n', ["--column", "n=json"], [("x", [1, 2])]),
        (b"a\tn\nK\xf6ln\t1,234\n", ["--encoding=cp1252", "--decimal=,"], [("Köln", 1.234)]),
        ("n,at\n1,2026-01-01 12:00\n", ["--tz=UTC"], [(1, datetime(2026, 1, 1, 12, tzinfo=UTC))]),
    ],
)
def test_the_printed_line_has_the_options_that_a_file_needs(infer, data, options, rows):
    assert infer({"a.txt": data}, "a.txt", "--format=csv", *options)[2] == rows


@pytest.mark.parametrize("suffix", ["csv", "jsonl", "parquet"])
def test_any_name_is_a_field_and_stays_text(infer, suffix):
    names = [*ODD_NAMES, '"); print(1) #\\', "two\nlines"]
    row = dict(zip(names, range(len(names)), strict=True))
    for folder, columns in ("sales/a", row), ("sales/b", {"class": 0}):
        csv.writer(text := io.StringIO()).writerows([columns, columns.values()])
        data = {"csv": text.getvalue(), "jsonl": json.dumps(columns)}.get(suffix)
        data = data or parquet_of(**{name: [one] for name, one in columns.items()})
        _, err, rows = infer(
            {f"{folder}.{suffix}": data}, "sales", *["--header-line=1"] * (suffix == "csv")
        )
        assert rows[0] == tuple(range(len(ODD_NAMES if suffix == "jsonl" else names)))
        assert ("is left out" in err) == (suffix == "jsonl")


def test_json_gets_nested_classes_and_optional_fields(infer):
    rows = [
        {
            "id": 1,
            "at": "2026-01-01T10:00:00Z",
            "items": [{"sku": "a", "n": 1}],
            "x": 1,
            "t": "2026-01-01 10:00",
        },
        {
            "id": 2**70,
            "items": [{"sku": "b", "n": 2.5, "from": None}],
            "x": "a",
            "t": "2026-01-01 11:00",
            "e": {},
        },
    ]
    out, _, read = infer({"orders.json": json.dumps(rows, indent=1)})
    for line in (
        "class Item(Struct):",
        "items: list[Item]",
        "at: datetime | None = None",
        "x: int | str",
    ):
        assert line in out
    assert read == [
        (1, datetime(2026, 1, 1, 10, tzinfo=UTC), [("a", 1.0, None)], 1, "2026-01-01 10:00", None),
        (2**70, None, [("b", 2.5, None)], "a", "2026-01-01 11:00", {}),
    ]


def test_parquet_keeps_its_types(infer):
    data = parquet_of(Price=[Decimal("9.50")], n=[None], day=[date(2026, 1, 1)], at=[[{"x y": 1}]])
    out, _, rows = infer({"a.parquet": data})
    assert "    price: Decimal\n" in out
    assert rows == [(Decimal("9.50"), None, date(2026, 1, 1), [(1,)])]


@pytest.mark.parametrize(
    ("name", "text", "rows"),
    [("a.log", "a,b\n", ["a,b"]), ("a.json", "[1, 2]", [1, 2]), ("a.jsonl", "[1]\nno\n", [[1]])],
)
def test_values_without_fields_need_no_class(infer, name, text, rows):
    assert infer({name: text})[2] == rows


def test_an_error_names_the_option_that_helps(run, infer, tmp_path):
    (tmp_path / "a.csv").write_bytes(b"a,b\nK\xf6ln,01/02/2026\n")
    assert "--topic" in run("infer", "orders")[2]
    assert "in quotes" in run("infer", "a.csv", "b.csv")[2]
    assert "--encoding cp1252" in run("infer", "a.csv")[2]
    assert "--dates 'day-first'" in run("infer", "a.csv", "--encoding=cp1252")[2]
    rows = infer({}, "a.csv", "--encoding=cp1252", "--dates=day-first")[2]
    assert rows == [("Köln", date(2026, 2, 1))]


def test_the_warning_of_a_dict_names_a_command_that_works(infer, tmp_path, caplog):
    (path := tmp_path / "my sales.csv").write_text("shop,n\na,1\n")
    driver = Driver(fl.io.files(path, value=dict))
    driver.poll()
    driver.stop()
    command = caplog.text.partition("which flowlog infer ")[2].rpartition(" prints")[0]
    assert infer({}, *shlex.split(command))[2] == [("a", 1)]


@pytest.mark.thorough
def test_a_view_that_refuses_a_dict_works_with_the_class_of_the_topic(ask, execute):
    ask("topics", "create", name := f"orders-{uuid4().hex[:8]}", "-p", "2")
    ask("produce", name, stdin='{"shop": "a", "n": 1}\n{"shop": "a", "n": 2, "x": null}\n')
    app, sql = fl.App("app"), f'select shop, sum(n) as n from "{name}" group by shop'
    app.topic(name, value=dict)
    with pytest.raises(FlowlogError) as caught:
        app.view("totals", sql)
    assert "flowlog infer --topic NAME" in caught.value.hint
    app = execute(ask("infer", "--topic", name)).app
    totals = app.view("totals", sql)
    with app.test() as t:
        for line in ask("consume", name, "-e", "-f", "%v").splitlines():
            t.send(name, app.topics[name].value_serde.decode(line.encode()))
        assert [row for _, row in t.table(totals).items()] == [{"shop": "a", "n": 3}]


AVRO = {
    "type": "record",
    "name": "Other",
    "fields": [{"name": "shop", "type": "string"}, {"name": "n", "type": ["null", "long"]}],
}
EVENT = {"op": "c", "before": None, "after": {"shop": "a", "n": 1}, "source": {}}


@pytest.mark.thorough
@pytest.mark.parametrize("form", ["text", "msgpack", "debezium", "avro", "json_schema"])
def test_the_line_for_a_topic_names_its_format(
    ask, execute, flowlog_broker, tmp_path, monkeypatch, form
):
    ask("topics", "create", name := f"t-{uuid4().hex[:8]}", "-p", "1")
    (avro := tmp_path / "a.avsc").write_text(json.dumps(AVRO))
    (schema := tmp_path / "a.json").write_text('{"type": "object"}')
    row = json.dumps(EVENT["after"])
    line, *options = {
        "text": ["GET /"],
        "msgpack": [row, "--value-format=msgpack"],
        "debezium": [json.dumps(EVENT)],
        "avro": [row, f"--value-schema={avro}"],
        "json_schema": [row, f"--value-schema={schema}"],
    }[form]
    with serving() as registry:
        monkeypatch.setenv("FLOWLOG_REGISTRY", registry.url)
        ask("produce", name, *options, stdin=line)
        out = ask("infer", "--topic", name)
        assert ("value=str" if form == "text" else f"value=fl.{form}(") in out
        app, seen = execute(out.replace('App("app")', f'App("{name}-app")')).app, []
        app.topics[name].filter(seen.append, name="seen")
        app.run_once(flowlog_broker.bootstrap, state_dir=str(tmp_path / "state"))
    assert list(map(plain, seen)) == ["GET /" if form == "text" else ("a", 1)]


@pytest.mark.parametrize(
    "header",
    [
        "shop,price,price",
        "Shop,Price,Price",
        "shop,Unit Price,Unit Price",
        "shop,Preis (€),Preis (€)",
        "shop,Price,price",
        "price_2,Price,Price",
        "class,class,class",
    ],
)
def test_a_header_may_repeat_a_name(infer, header):
    _, _, rows = infer({"sales.csv": f"{header}\na,1,2\nb,3,4\n"})
    assert rows == [("a", 1, 2), ("b", 3, 4)]


@pytest.mark.parametrize(
    "text",
    [
        pytest.param('"","shop","price"\n"1","a",2\n"2","b",4\n', id="write.csv"),
        pytest.param('"shop","price"\n"1","a",2\n"7","b",4\n', id="write.table"),
        pytest.param('"shop"\t"price"\n"x"\t"a"\t2\n"y"\t"b"\t4\n', id="named rows"),
    ],
)
def test_the_row_names_of_r_are_left_out(infer, text):
    _, warnings, rows = infer({"sales.csv": text})
    assert rows == [("a", 2), ("b", 4)]
    assert "column 1 has no name" in warnings


@pytest.mark.parametrize("options", [(), ("--header-line", "1")])
@pytest.mark.parametrize(
    "text", ["id,price\n1,9,50\n2,3,20\n", '"id","price"\n"a",9,50\n"b",3,20\n']
)
def test_other_headers_that_lack_a_name_get_a_hint_that_works(infer, run, tmp_path, text, options):
    (tmp_path / "sales.csv").write_text(text)
    code, _, error = run("infer", "sales.csv", *options)
    assert code != 0
    assert "put ',' before the header" in error
    assert infer({"sales.csv": "," + text})[2] == [(9, 50), (3, 20)]
