"""The types that apps publish, in SQL, exports and the console."""

import json
import re
from contextlib import contextmanager
from dataclasses import field, make_dataclass
from datetime import date, time, timedelta
from decimal import Decimal
from uuid import UUID, uuid4

import msgspec
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import flowlog as fl
from flowlog.broker.embedded import Broker
from flowlog.client.records import ReceivedRecord
from flowlog.client.topics import NewTopic, create_topic, delete_topic
from flowlog.console.decoding import DeclaredFormats, Decoder
from flowlog.frames import records
from flowlog.frames.table_finding import find_tables
from flowlog.sql import session
from flowlog.sql.locked import run_locked
from flowlog.streams.control.logs.app_logs import VersionLog
from flowlog.streams.control.logs.live_versions import live_names
from flowlog.streams.control.logs.type_log import TypeEntry, TypeLog
from flowlog.streams.records import Windowed
from flowlog.streams.topology.graph.names import LOADED_TYPES_TOPIC, types_topic
from flowlog.streams.transports.direct.transport import admin_of
from tests.cli.conftest import _as_if_alone, ask, run
from tests.docs.blocks import DOCS
from tests.e2e.worker_process import WorkerProcess
from tests.frames.logs import cluster_of, declare, producer_of, send, write
from tests.io.databases.conftest import pg, server
from tests.registry.serving import serving
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

__all__ = ["_as_if_alone", "ask", "pg", "run", "server"]

TOTALS = [{"total": one} for one in ("9.50", "25.00", "101.00")]
Sale = make_dataclass("Sale", [("total", Decimal)])


@pytest.fixture
def cluster(flowlog_broker):
    return cluster_of(flowlog_broker)


@pytest.fixture
def topic(cluster):
    create_topic(cluster, NewTopic(name := f"t{uuid4().hex[:8]}", 1))
    return name


@pytest.fixture
def sql(run, flowlog_broker, topic):
    """The rows as CSV. `$` is the topic. It must warn of `warns`, or else of nothing."""

    def sql(text, warns=None):
        code, out, err = run(
            "sql", "-b", flowlog_broker.bootstrap, "-o", "csv", text.replace("$", topic)
        )
        assert (code, warns in err if warns else not err) == (0, True), err
        return out.splitlines()[1:]

    return sql


def test_a_declared_decimal_is_a_number_and_other_fields_stay(
    flowlog_broker, cluster, topic, sql, monkeypatch
):
    write(flowlog_broker, topic, [one | {"note": "a,b"} for one in TOTALS])
    assert sql("select max(total) from $", '"9.50", which is a number in quotes') == ["9.50"]
    hint = "try_cast(total as decimal(38, 9))"
    assert sql(f"select max({hint}) from $", hint) == ["101.000000000"]
    declare(cluster, topic, value=Sale)
    monkeypatch.delattr(records.RecordColumns, "_slow_values")
    assert sql("select max(total), sum(total * total), count(note) from $") == [
        "101.00,10916.2500,3"
    ]


@pytest.mark.parametrize("is_declared", [True, False])
def test_a_decimal_does_not_round_a_finer_one_that_it_is_mixed_with(
    flowlog_broker, cluster, topic, sql, is_declared
):
    if is_declared:
        declare(cluster, topic, value=Sale)
    values = b'{"total": 9.55}', b'{"total": 90071992547409.93}'
    send(producer_of(flowlog_broker), topic, [{"value": one} for one in values])
    assert sql("select min(if(total < 10, total * 0.19, total)) from $") == ["1.8145"]
    assert sql("select total from $ union select 0.0049 order by 1 limit 1") == ["0.0049"]
    send(producer_of(flowlog_broker), topic, [{"value": b'{"total": %d.25}' % 10**30}])
    assert sql("select max(total) from $") == [f"{10**30}.25"]


def test_old_records_that_do_not_fit_are_kept_and_named(flowlog_broker, cluster, topic, sql):
    declare(cluster, topic, key=int, value=Sale)
    write(flowlog_broker, topic, [*TOTALS * 400, {"total": "n/a"}, {}, *TOTALS * 400])
    assert sql("select count(total) from $", '"n/a", which does not fit') == ["2401"]
    hint = "try_cast(total as decimal(38, 9))"
    assert sql(f"select max({hint}) from $", hint) == ["101.000000000"]
    assert sql("select min(_key) from $", '"k0"') == ["k0"]


def test_a_file_starts_again_for_a_late_decimal_with_more_digits(
    flowlog_broker, cluster, topic, ask, tmp_path, monkeypatch
):
    declare(cluster, topic, value=Sale)
    some = [{"total": "1.5", "pad": "x" * 1000}]
    write(flowlog_broker, topic, some * 25_000 + [{"total": "0.125"}, None] + some * 1100)
    monkeypatch.setattr(session, "HELD_BYTES", 0)
    path = str(tmp_path / "out.parquet")
    for command in ("sql", f"from {topic}", "--file"), ("export", topic):
        ask(*command, path)
        table = pq.read_table(path)
        assert (len(table), table["total"][25_000].as_py(), table["_deleted"][25_001].as_py()) == (
            26_102,
            Decimal("0.125"),
            True,
        )


def test_two_apps_add_up_and_a_difference_is_named(flowlog_broker, cluster, topic, sql):
    write(flowlog_broker, topic, [one | {"took": "PT9S"} for one in TOTALS])
    declare(cluster, topic, value=Sale)
    declare(cluster, topic, app="raw", value=bytes)
    declare(
        cluster,
        topic,
        app="audit",
        value=make_dataclass("Other", [("total", str), ("took", timedelta)]),
    )
    assert sql("select max(total) from $", "in different ways by audit and shop") == ["101.00"]
    assert sql("select max(took) from $") == ["00:00:09"]
    declare(cluster, app="audit")
    assert sql("select max(total), max(took) from $") == ["101.00,PT9S"]


def test_a_recreated_topic_loses_its_types_until_they_are_published_again(
    flowlog_broker, cluster, topic, sql
):
    declare(cluster, topic, value=Sale)
    assert sql("select typeof(max(total)) from $") == ['"DECIMAL(22,2)"']
    delete_topic(cluster, topic)
    create_topic(cluster, NewTopic(topic, 1))
    write(flowlog_broker, topic, [{"total": "007"}])
    assert sql("select total from $", "created again") == ["007"]
    log, ends = TypeLog(admin_of(cluster), types_topic("shop")), set()
    for _ in range(2):
        declare(cluster, topic, value=Sale)
        ends.add(log.read().next_offset)
    assert (sql("select total from $"), len(ends)) == (["7.00"], 1)
    log.append(
        TypeEntry(topic, key=(newer := {"format": "", "options": {}, "version": 9}), value=newer)
    )
    assert sql("select total from $", "format 9") == ["007"]


def test_a_statement_for_the_stored_types_still_runs(flowlog_broker, cluster, topic, sql):
    declare(
        cluster,
        topic,
        key=int,
        value=make_dataclass("Row", [("total", Decimal), ("id", UUID), ("day", str)]),
    )
    more = {"id": str(UUID(int=1)), "day": "2026-01-02", "us": "3/25/2026"}
    send(producer_of(flowlog_broker), topic, [{"key": "7", "value": one | more} for one in TOTALS])
    for name, condition in {
        "id": "id like '0%'",
        "day": "day like '2026%'",
        "_key": "_key != 'x'",
        "us": "strptime(us, '%m/%d/%Y') > date '2026-01-01'",
    }.items():
        assert sql(f"select max(total) from $ where {condition}", f"reads {name} as stored") == [
            "101.00"
        ]


def test_iso_times_in_a_str_compare_as_times(flowlog_broker, cluster, topic, sql, ask, tmp_path):
    declare(
        cluster,
        topic,
        value=make_dataclass("Row", [("due", str), ("seen", list[str]), ("zip", str)]),
    )
    times = ["2026-01-01T13:00:00+02:00", "2026-01-01T12:00:00Z"]
    rows = [{"due": one, "seen": [one], "zip": "10115"} for one in times]
    write(flowlog_broker, topic, [{}] * 1100 + rows + [{}] * 1100)
    assert sql("select min(due), min(seen[1]), typeof(min(zip)) from $") == [
        "2026-01-01 11:00:00+00,2026-01-01 11:00:00+00,VARCHAR"
    ]
    ask("export", topic, path := str(tmp_path / "a.parquet"))
    assert pq.read_table(path)["due"].drop_null().to_pylist() == times
    write(flowlog_broker, topic, [{"due": "soon"}])
    assert sql("select min(due) from $") == times[1:]


def test_a_maps_key_may_be_written_in_another_case(flowlog_broker, cluster, topic, sql):
    declare(cluster, topic, value=make_dataclass("Row", [("tags", dict[str, int]), ("id", UUID)]))
    write(flowlog_broker, topic, [{"tags": {"Size": 3}, "id": str(UUID(int=1))}])
    assert sql("select tags.Size, cardinality(tags) from $") == ["3,1"]
    for text in (
        "tags.size from $",
        "tags['SIZE'] from $ where id like '0%'",
        "t.size from (select tags t from $)",
    ):
        assert sql(f"select {text}", "the key 'Size' in another case") == ["3"]


Part = make_dataclass("Part", [("qty", int, 1)])


class Sold(msgspec.Struct, tag=True):
    qty: int = 1


class Closed(msgspec.Struct, tag=True):
    pass


@pytest.mark.parametrize(
    ("kind", "stored", "seen"),
    [
        (Part, [{}, {"qty": 2}], [{"qty": 1}, {"qty": 2}]),
        (
            make_dataclass("Row", [("fee", Decimal | None, Decimal("1.5"))]),
            [{}, {"fee": None}],
            [{"fee": 1.5}, {"fee": None}],
        ),
        (
            make_dataclass("Row", [("parts", list[Part])]),
            [{"parts": [{}]}],
            [{"parts": [{"qty": 1}]}],
        ),
        (
            Sold | Closed,
            [{"type": "Sold"}, {"type": "Closed"}],
            [{"type": "Sold", "qty": 1}, {"type": "Closed"}],
        ),
    ],
)
def test_a_missing_field_has_the_default_that_the_app_sees(
    flowlog_broker, cluster, topic, ask, kind, stored, seen
):
    declare(cluster, topic, value=kind)
    write(flowlog_broker, topic, stored)
    queried = json.loads(ask("sql", "-o", "json", f"select columns('^[^_]') from {topic}"))
    assert queried == [dict.fromkeys(seen[0]) | one for one in seen]
    assert list(map(json.loads, ask("export", topic, "--values-only").splitlines())) == seen


def test_a_default_that_is_not_known_has_a_warning(flowlog_broker, cluster, topic, sql, run):
    fields = [("qty", int, 2), ("id", UUID, field(default_factory=uuid4))]
    declare(cluster, topic, value=make_dataclass("Row", fields))
    write(flowlog_broker, topic, [{"id": str(uuid4())}, None])
    assert sql("select count(id), sum(qty) from $") == ["1,2"]
    write(flowlog_broker, topic, [{}])
    assert sql("select count(id) from $", warning := "the app may see a default") == ["1"]
    assert warning in run("export", "-b", flowlog_broker.bootstrap, topic)[2]
    declare(cluster, topic, app="audit", value=Part)
    assert sql("select count(qty) from $", warning) == ["0"]


def test_a_declaration_does_not_stop_a_csv_file_from_loading(cluster, topic, ask):
    declare(cluster, topic, value=Part)
    ask("produce", topic, "--format", "csv", stdin="qty\n7\nmany\n")
    assert ask("export", topic, "--values-only").split() == ['{"qty":"7"}', '{"qty":"many"}']


@pytest.mark.parametrize(
    ("hint", "cell", "options", "stored"),
    [
        (str, "01-14-03", [], "01-14-03"),
        (str | None, "3/25/2026 1:05 PM", [], "3/25/2026 1:05 PM"),
        (str | int, "01-14-03", [], "01-14-03"),
        (str, "01-14-03", ["--column=x=date"], "2003-01-14"),
        (str, "25.03.2026", ["--dates=day-first"], "2026-03-25"),
        (str, "2026-03-25 10:00", ["--tz=Europe/Berlin"], "2026-03-25T10:00:00+01:00"),
        (bool, "yes", [], True),
        (date, "20260325", [], "2026-03-25"),
        (time, "9:30", [], "09:30:00"),
    ],
)
def test_a_declaration_beats_every_guess(cluster, topic, ask, hint, cell, options, stored):
    declare(cluster, topic, value=make_dataclass("Row", [("x", hint)]))
    ask("produce", topic, "--format=csv", *options, stdin=f"x\n{cell}\n")
    assert json.loads(ask("consume", topic, "-e", "-f", "%v")) == {"x": stored}


@pytest.mark.parametrize(
    "values",
    [
        [dict[str, str]],
        [make_dataclass("Row", [("shelf", hint)]) for hint in (str, str | None)],
    ],
)
def test_text_stays_text_however_it_is_declared(cluster, topic, ask, values):
    for number, value in enumerate(values):
        declare(cluster, topic, app=f"shop{number}", value=value)
    options = "--format=csv", "--dates=month-first", "--column=day=date"
    ask("produce", topic, *options, stdin="shelf,day\n01-14-03,1/2/2026\n")
    assert ask("consume", topic, "-e", "-f", "%v") == '{"shelf":"01-14-03","day":"2026-01-02"}\n'


def test_a_statement_gets_the_text_of_a_date_that_it_is_written_for(flowlog_broker, topic, sql):
    days = ["3/25/2026", "12/1/2025"]
    rows = [{"day": one, "took": "1:02:03", "in": {"days": [one]}} for one in days]
    write(flowlog_broker, topic, rows)
    stored, iso = "as stored, where", "its text is ISO 8601"
    for text, answer, warning in [
        ("max(try_cast(took as interval)) from $", ["01:02:03"], stored),
        ("count(*) from $ where day::varchar like '3/%'", ["1"], stored),
        ("d || '!' from (select day d from $)", ["3/25/2026!", "12/1/2025!"], stored),
        ("split_part($.in.days[1]::text, '/', 1) from $", ["3", "12"], stored),
        ("count(*) from $ where day::varchar like '2026-03%'", ["1"], iso),
        ("left(day::varchar, 7) from $", ["2026-03", "2025-12"], iso),
        ("day::varchar from $ where day > '2026-01-01'", ["2026-03-25"], iso),
        ("max(try_cast(day || ' 1:00' as timestamp)) from $", ["2026-03-25 01:00:00"], iso),
        ("max(day)::varchar, max(hour(took)) from $", ["2026-03-25,1"], None),
    ]:
        assert sql(f"select {text}", warning) == answer, text
    assert sql("create table c as select day::varchar from $; from c", stored) == days


def test_json_keeps_the_released_spelling_of_intervals(ask):
    text = "select [interval 0 second, interval 100 second, null, interval 1 month] a, (1, interval 1 day) b"
    assert json.loads(ask("sql", "-o", "jsonl", text))["a"] == [
        "00:00:00",
        "00:01:40",
        None,
        "1 month",
    ]


def test_what_a_file_cannot_give_back_has_a_warning(flowlog_broker, topic, sql, run):
    load = "produce", "-b", flowlog_broker.bootstrap, topic, "--format", "csv"
    assert "--keep-formulas" in run(*load, stdin="name\n'@ada\n")[2]
    assert sql("select 'abcd'::blob raw", "base64()") == ["abcd"]


def test_the_guides_last_record_of_each_key_holds_after_a_topic_grows(
    flowlog_broker, topic, sql, ask
):
    ask("topics", "partitions", topic, "2")
    sent = [("moved", 0, 5, 1), ("late", 0, 9, 1), ("late", 0, 8, 2), ("moved", 1, 6, 2)]
    send(
        producer_of(flowlog_broker),
        topic,
        [
            {"key": key, "partition": number, "timestamp": 2 * 10**9 + ms, "value": {"n": n}}
            for key, number, ms, n in sent
        ],
    )
    [query] = re.findall(r'"(from \(from prices[^"]*)"', (DOCS / "guide" / "sql.md").read_text())
    assert sorted(sql(f"select _key, n from ({query.replace('prices', '$')})")) == [
        "late,2",
        "moved,2",
    ]


class Sparse(msgspec.Struct, omit_defaults=True):
    count: int = 1


def test_a_default_that_the_writer_leaves_out_is_filled_in(
    flowlog_broker, cluster, topic, sql, ask
):
    declare(cluster, topic, value=Sparse)
    write(flowlog_broker, topic, [{}, {"count": 5}, None])
    assert sql("select sum(count) from $") == ["6"]
    assert ask("export", topic, "--values-only").startswith('{"count":1}')


@pytest.mark.parametrize(
    ("kind", "keys", "largest"),
    [
        (int, [9, 10], 10),
        (fl.int64, [-1, 9, 10], 10),
        (Decimal, [Decimal("9.5"), Decimal("10.25")], 10.25),
        (timedelta, [timedelta(0, 9), timedelta(0, 10)], "PT10S"),
        (tuple[int, int], [(9, 1), (10, 1)], [10, 1]),
        (
            Windowed[int],
            [Windowed(9, 5, None), Windowed(10, 5, None)],
            {"key": 10, "start": 5, "end": None},
        ),
    ],
)
def test_keys_have_their_declared_format_and_type(
    flowlog_broker, cluster, topic, sql, ask, kind, keys, largest
):
    encode = declare(cluster, topic, key=kind, value=fl.int32).key_serde.encode
    sent = [{"key": encode(one), "value": fl.int32.encode(-at)} for at, one in enumerate(keys)]
    send(producer_of(flowlog_broker), topic, sent)
    assert sql("select -value from $ order by _key") == list(map(str, range(len(keys))))
    exported = (
        {"key": 10, "start": "1970-01-01T00:00:00.005000+00:00"}
        if kind == Windowed[int]
        else largest
    )
    assert json.loads(ask("export", topic).splitlines()[-1])["_key"] == exported
    shown = Decoder(None, DeclaredFormats(cluster)).document(
        ReceivedRecord(topic, 0, 0, 0, **sent[-1])
    )
    assert [json.loads(shown[part]["text"]) for part in ("key", "value")] == [
        largest,
        1 - len(keys),
    ]


def test_debezium_without_schemas_is_read_with_the_apps_options(
    flowlog_broker, cluster, topic, sql, ask
):
    row = make_dataclass("Row", [("total", Decimal), ("day", date)])
    own = declare(cluster, topic, key=fl.debezium_key("id", int), value=fl.debezium(row, scale=2))
    event = {"op": "c", "before": None, "after": {"total": "A7Y=", "day": 1}, "source": {}}
    values = event, own.value_serde.encode(row(Decimal(1000), date(2026, 1, 2)))
    send(producer_of(flowlog_broker), topic, [{"key": '{"id":7}', "value": one} for one in values])
    assert sql("select _key + 1, total, day from $") == [
        "8,9.50,1970-01-02",
        "8,1000.00,2026-01-02",
    ]
    assert json.loads(ask("export", topic, "--values-only", "--to", "1")) == event


def test_a_registrys_schema_gives_the_columns(topic, sql, ask, tmp_path, monkeypatch):
    def record(name, **fields):
        return {
            "type": "record",
            "name": name,
            "fields": [{"name": n, "type": t} for n, t in fields.items()],
        }

    moves = [record(name, cents="long") for name in ("Credit", "Debit")]
    schema = record(
        "Row", tags={"type": "map", "values": "long"}, never=["null", "long"], move=moves
    )
    (path := tmp_path / "row.avsc").write_text(json.dumps(schema))
    with serving() as registry:
        monkeypatch.setenv("FLOWLOG_REGISTRY", registry.url)
        row = {"tags": {"a": 1}, "never": None, "move": {"-type": "Debit", "cents": 5}}
        ask("produce", topic, "--value-schema", str(path), stdin=json.dumps(row))
        text = 'select typeof(tags), tags.a, typeof(never), move."-type" from $'
        assert sql(text) == ['"MAP(VARCHAR, BIGINT)",1,BIGINT,Debit']
        assert json.loads(ask("export", topic, "--values-only")) == row


PARQUET = pa.table(
    {
        "price": [Decimal("9.50"), Decimal("100.00")],
        "raw": [b"\xff", b""],
        "maps": pa.array(
            [[{1: timedelta(1)}], []], pa.list_(pa.map_(pa.int64(), pa.duration("us")))
        ),
    }
)


def test_a_loaded_parquet_file_keeps_its_types(topic, ask, tmp_path):
    pq.write_table(PARQUET, path := str(tmp_path / "a.parquet"))
    ask("produce", topic, path)
    for command in (
        ("export", topic, "--values-only"),
        ("sql", f"select columns('^[^_]') from {topic}", "--file"),
    ):
        ask(*command, path)
        assert pq.read_table(path).equals(PARQUET)


def test_a_later_parquet_file_does_not_change_the_rows_of_an_earlier_one(
    flowlog_broker, cluster, topic, ask, sql, tmp_path
):
    first, second = {"name": ["Anna"], "took": [timedelta(0, 9)]}, {"name": [b"\xff"]}
    log, ends = TypeLog(admin_of(cluster), LOADED_TYPES_TOPIC), []
    for columns in first, second, second:
        pq.write_table(pa.table(columns), path := str(tmp_path / "a.parquet"))
        ask("produce", topic, path)
        ends.append(log.read().next_offset)
    assert sql("select name, took from $ where _offset = 0") == ["Anna,00:00:09"]
    assert ends[1] == ends[2]
    delete_topic(cluster, topic)
    create_topic(cluster, NewTopic(topic, 1))
    write(flowlog_broker, topic, [{"took": "PT9S"}])
    assert sql("select took from $") == ["PT9S"]


def test_types_outlast_a_reset_and_a_restore(flowlog_broker, cluster, topic, ask, run, tmp_path):
    pq.write_table(PARQUET, path := str(tmp_path / "a.parquet"))
    ask("produce", topic, path)
    write(flowlog_broker, topic, TOTALS)
    declare(cluster, topic, value=Sale)
    create_topic(cluster, NewTopic("shop-totals-changelog", 1))
    ask("app", "reset", "shop", "--yes")
    assert "shop-totals-changelog" not in cluster.topic_names()
    ask("backup", place := str(tmp_path / "backup"))
    assert run("restore", place, "--data-dir", str(tmp_path / "new"))[0] == 0
    with Broker(data_dir=tmp_path / "new") as restored:
        query = f"select max(total) a, hex(max(raw)) b from {topic}"
        assert run("sql", "-b", restored.bootstrap, "-o", "csv", query)[:2] == (
            0,
            "a,b\n101.00,FF\n",
        )


APP = """
from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
import flowlog as fl

@dataclass
class Sale:
    total: Decimal
    took: timedelta

@dataclass
class Till:
    cash: Decimal = Decimal(0)

app = fl.App("NAME", partitions=1)
sales, nothing = (app.topic(f"NAME_{name}", key=int, value=Sale) for name in ("sales", "nothing"))
results = fl.agg(total=fl.sum("total"))
app.table(sales, agg=results, name="totals")
app.table(nothing, agg=results, window=fl.tumbling("1h"), name="empty")
app.source("NAME_files", fl.io.files("FOLDER/*.parquet", value=dict, settle="0s"))
tills = app.aggregate("tills", state=Till)

@app.table(sales)
def longest(most: timedelta, sale: Sale) -> timedelta:
    return max(most, sale.took)

@tills.command
def sell(till: Till, command: Sale) -> Sale:
    return command

@tills.event
def sold(till: Till, event: Sale) -> Till:
    return Till(till.cash + event.total)
"""


def test_a_worker_publishes_its_topics_tables_and_sources(each_broker, run, tmp_path):
    name, cluster = f"a{uuid4().hex[:8]}", cluster_of(each_broker)

    def sql(text):
        _, out, err = run("sql", "-b", each_broker.bootstrap, "-o", "csv", text.replace("$", name))
        return out.splitlines()[1:] or err

    def exported(table, form):
        code, _, err = run(
            "export",
            table,
            path := f"{tmp_path}/out",
            "--format",
            form,
            "--table",
            "--http",
            worker.http,
        )
        assert code == 0, err
        return pq.read_table(path) if form == "parquet" else (tmp_path / "out").read_text().split()

    create_topic(cluster, NewTopic(f"{name}_sales", 1))
    sales = [{"key": str(n), "value": one | {"took": f"PT{n}S"}} for n, one in enumerate(TOTALS, 8)]
    send(producer_of(each_broker), f"{name}_sales", sales)
    (tmp_path / "app.py").write_text(APP.replace("NAME", name).replace("FOLDER", str(tmp_path)))
    worker = WorkerProcess(f"{tmp_path}/app.py:app", each_broker.bootstrap, tmp_path, "w", {})
    worker.start()
    try:
        wait_until(lambda: worker.running() and sql("select count(*) from $.totals") == ["3"])
        pq.write_table(PARQUET, tmp_path / "a.parquet")
        assert sql("select total from $.totals order by total desc") == ["101.00", "25.00", "9.50"]
        assert sql("select max(_key), max(value) from $.longest") == ["10,00:00:10"]
        assert sql("select typeof(max(total)) from $.empty") == ['"DECIMAL(22,2)"']
        assert sql("select typeof(max(state.cash)) from $.tills") == ['"DECIMAL(22,2)"']
        assert exported("totals", "jsonl")[0].startswith('{"key":10,"total":101.00,"timestamp":')
        assert exported("totals", "parquet").select([0, 1]).to_pylist()[0] == {
            "key": 10,
            "total": 101,
        }
        header = "key,start,end,total,timestamp,closed,partition"
        assert (
            [",".join(exported("empty", "parquet").column_names)]
            == exported("empty", "csv")
            == [header]
        )
        wait_until(lambda: sql("select count(*) from $_files") == ["2"])
    finally:
        worker.stop()
    assert sql("select max(price), hex(max(raw)), max(maps[1][1]) from $_files") == [
        "100.00,FF,24:00:00"
    ]
    assert sql('select count(type), typeof(max(took)) from "$-tills-events"') == ["0,INTERVAL"]
    assert run_locked(cluster.settings, f"select max(total) from {name}_sales").rows == [["101.00"]]


@contextmanager
def working(broker, folder, code):
    (folder / "app.py").write_text(f"import flowlog as fl\n{code}")
    worker = WorkerProcess(f"{folder}/app.py:app", broker.bootstrap, folder, "w", {})
    worker.start()
    try:
        yield worker
    finally:
        worker.stop()


def test_an_apps_name_stands_for_its_live_version(flowlog_broker, cluster, topic, sql, tmp_path):
    admin, both = admin_of(cluster), [topic, f"{topic}.v2"]
    log = VersionLog(admin, topic)
    log.propose(log.refresh().then(next=2, step="building"))
    assert live_names(admin, both) == {topic: topic}
    assert live_names(admin, both[1:]) == {}
    log.propose(log.refresh().settled(live=2))
    assert live_names(admin, both) == {both[1]: topic}
    write(flowlog_broker, topic, TOTALS)
    code = f"app = fl.App('{topic}', version=2)\napp.topic('{topic}', value=dict).count(name='n')"
    with working(flowlog_broker, tmp_path, code) as worker:
        wait_until(lambda: worker.running() and (both[1], "n") in find_tables(cluster)[0])
        wait_until(lambda: sql("select sum(value) from $.n") == ["3"])
        assert sql("select sum(value) from n") == sql('select sum(value) from "$.v2".n') == ["3"]
        assert run_locked(cluster.settings, f"select sum(value) from {topic}.n").rows == [["3"]]


FROM_POSTGRES = """
import dataclasses, datetime, decimal
Row = dataclasses.make_dataclass("Row", [("id", int), ("price", decimal.Decimal), ("due", datetime.datetime)])
app = fl.App("copy", partitions=1)
app.source("prices", fl.io.postgres("URL", table="t", value=Row))
"""


@pytest.mark.servers
def test_sql_has_the_types_of_the_table_that_a_source_reads(flowlog_broker, pg, run, sql, tmp_path):
    pg.sql("CREATE TABLE t (id int PRIMARY KEY, price numeric(9,4), due timestamp)")
    pg.sql("INSERT INTO t VALUES (9, 9.5, '2026-01-01 12:00'), (10, 100, 'epoch')")
    count = "sql", "-b", flowlog_broker.bootstrap, "-o", "csv", "select count(*) n from prices"
    with working(flowlog_broker, tmp_path, FROM_POSTGRES.replace("URL", pg.url)) as worker:
        wait_until(lambda: worker.running() and run(*count)[1] == "n\n2\n")
    assert sql("select max(_key), max(price), typeof(max(price)), max(due) from prices") == [
        '10,100.0000,"DECIMAL(9,4)",2026-01-01 12:00:00'
    ]
