"""`flowlog sql`: its output, its options, its shell, and how it ends."""

import csv
import json
import shlex
import signal
import subprocess
import sys
from contextlib import ExitStack
from types import SimpleNamespace

import pyarrow.parquet
import pytest
from prompt_toolkit.application import create_app_session
from prompt_toolkit.completion import CompleteEvent
from prompt_toolkit.document import Document
from prompt_toolkit.input import create_pipe_input
from prompt_toolkit.output import DummyOutput

from flowlog.cli.data.sql.shell import SqlCompleter, is_complete
from flowlog.cli.main import main
from flowlog.client.topics import NewTopic, create_topic
from flowlog.sql.catalog import Decoding
from flowlog.sql.session import Session
from tests.e2e.worker_process import WorkerProcess
from tests.frames.logs import cluster_of, producer_of, send, write
from tests.process import Process
from tests.registry.serving import serving
from tests.waiting import stretched, wait_until

pytestmark = pytest.mark.thorough

NOTES = [{"n": 2**62, "text": "=1+1"}, {"n": -3, "text": 'a,"\x1b\n'}, {"text": ""}]
SELECT = "select n, text from notes"


@pytest.fixture(scope="module", autouse=True)
def cluster(flowlog_broker):
    cluster = cluster_of(flowlog_broker)
    for name, values in ("notes", NOTES), ("bad-notes", [{"n": 1}, b"oops", {"n": 2}]):
        create_topic(cluster, NewTopic(name, 1))
        write(flowlog_broker, name, values)
    return cluster


def test_a_table_escapes_text(ask):
    assert ask("sql", SELECT).splitlines() == [
        "                  n  text",
        "4611686018427387904  =1+1",
        '                 -3  a,"\\x1b\\n',
        "               NULL",
    ]


def test_csv_is_safe_in_a_spreadsheet(ask):
    rows = '4611686018427387904,\'=1+1\n-3,"a,""\x1b\n"\n,""\n'
    assert ask("sql", "-o", "csv", 'select n, text "@x" from notes') == "n,'@x\n" + rows
    assert ",=1+1\n" in ask("sql", "-o", "csv", "--keep-formulas", SELECT)


def test_json_and_parquet_keep_the_values(ask, tmp_path):
    expected = [{"n": None, **one} for one in NOTES]
    assert list(map(json.loads, ask("sql", "-o", "jsonl", stdin=SELECT).splitlines())) == expected
    assert json.loads(ask("sql", "-o", "json", SELECT)) == expected
    assert json.loads(ask("sql", "-o", "json", "select 1 a, 2 a")) == [{"a": 1, "a_1": 2}]
    ask("sql", "--file", str(path := tmp_path / "notes.parquet"), SELECT)
    assert pyarrow.parquet.read_table(path).to_pylist() == expected


def test_numbers_that_a_format_lacks_are_written_as_text(ask, tmp_path):
    text = """select 1 / 0 a, [-1 / 0, 0 / 0, 1] b, {'NaN': '\\", NaN'} c"""
    expected = {"a": "Infinity", "b": ["-Infinity", "NaN", 1], "c": {"NaN": '\\", NaN'}}
    assert json.loads(ask("sql", "-o", "json", text)) == [expected]
    ask("sql", "--file", str(path := tmp_path / "n.parquet"), f"select {2**127}::uhugeint n")
    assert pyarrow.parquet.read_table(path).to_pylist() == [{"n": str(2**127)}]


def test_exports_have_nested_values_as_json_and_mixed_ones_as_text(
    run, flowlog_broker, flowlog_topic, tmp_path
):
    to = {"city": '東京 "x"', "zip": None, "n": 2**62 + 1}
    write(flowlog_broker, topic := flowlog_topic(), [{"x": 1, "to": to, "l": ["a"]}, {"x": "r1"}])
    common = ("sql", "-b", flowlog_broker.bootstrap, f'select x, "to", l from "{topic}" order by x')
    _, out, err = run(*common, "-o", "csv")
    _, first, second = csv.reader(out.splitlines())
    assert (list(map(json.loads, first)), second) == ([1, to, ["a"]], ["r1", "", ""])
    assert err.count(f"warning: x of {topic} has mixed types") == 1
    run(*common, "--file", str(path := tmp_path / "x.parquet"))
    assert pyarrow.parquet.read_table(path)["x"].to_pylist() == ["1", "r1"]


def test_a_bad_record_fails_the_query_and_keeps_the_old_file(run, flowlog_broker, tmp_path):
    (path := tmp_path / "old.csv").write_text("old")
    common = ("sql", "-b", flowlog_broker.bootstrap, 'select sum(n) from "bad-notes"')
    code, _, err = run(*common, "--file", str(path))
    assert (code, path.read_text()) == (1, "old")
    assert err.startswith("error[INVALID_RECORD]: the value at offset 1 of bad-notes-0")
    code, out, err = run(*common, "--on-error", "null", "--quiet")
    assert (code, out.split()[-1]) == (0, "3")
    assert err.startswith("warning: 1 could not be decoded")


def test_a_format_may_be_given_for_one_topic(ask):
    text = 'select b.value, n from "bad-notes" b join notes using (_offset) where _offset = 1'
    assert ask("sql", "-o", "csv", "--value-format", "bad-notes=text", text) == "value,n\noops,-3\n"


def test_avro_is_read_with_the_schemas_of_the_cluster(ask, flowlog_broker, tmp_path):
    fields = [{"name": "day", "type": {"type": "int", "logicalType": "date"}}]
    (path := tmp_path / "a.avsc").write_text(
        json.dumps({"type": "record", "name": "A", "fields": fields})
    )
    ask("topics", "create", "days")
    with serving(flowlog_broker.bootstrap) as registry:
        options = ("--registry", registry.url, "--value-schema", str(path))
        ask("produce", "days", *options, stdin='{"day": "2026-01-31"}')
    assert ask("sql", "-o", "csv", "select day + 1 as next from days") == "next\n2026-02-01\n"


@pytest.mark.parametrize(
    "arguments",
    [
        [" "],
        ["--file", "x.txt", SELECT],
        ["--follow", "-o", "json", SELECT],
        ["--value-format", "xml", SELECT],
        ["--memory", "1MB", SELECT],
    ],
)
def test_options_that_cannot_work_are_refused(run, flowlog_broker, arguments):
    assert run("sql", "-b", flowlog_broker.bootstrap, *arguments)[0] == 2


def test_the_shell_goes_on_after_an_error_and_keeps_its_history(
    flowlog_broker, monkeypatch, tmp_path, capsys
):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True, raising=False)
    # All keys are there at once. With a high descriptor, the real `select` would fail without end.
    always_ready = SimpleNamespace(select=lambda readers, *_: (readers, [], []))
    monkeypatch.setattr("prompt_toolkit.input.posix_utils.select", always_ready)
    with create_pipe_input() as keys, create_app_session(keys, DummyOutput()):
        keys.send_text("from nots;\r.output csv\rselect min(n) m\rfrom notes;\r.quit\r")
        assert main(["sql", "-b", flowlog_broker.bootstrap]) == 0
    out, err = capsys.readouterr()
    assert out == "m\n-3\n"
    assert "did you mean notes?" in err
    history = tmp_path / "flowlog" / "sql-history"
    assert "+select min(n) m\n+from notes;" in history.read_text()
    assert history.stat().st_mode & 0o077 == 0


def test_enter_runs_only_a_statement_that_is_complete():
    assert all(map(is_complete, ["select 'é';", "select 1; -- done", ".help"]))
    assert not any(map(is_complete, ["select ';", "select 1 -- ;", ".follow from t"]))


def test_topics_columns_and_keywords_are_completed(cluster):
    with ExitStack() as stack:
        completer = SqlCompleter(Session(cluster, stack, Decoding()))

        def completed(text):
            document = Document(text.replace("|", ""), text.index("|"))
            return [one.text for one in completer.get_completions(document, CompleteEvent())]

        assert completed("select * from bad|") == ['"bad-notes"']
        assert completed("select te| from notes")[0] == "text"
        assert "select" in completed("sel|")


@pytest.mark.parametrize(
    "arguments",
    [["--follow", SELECT], ["select 1; select sum(hash(range)) from range(1e15::bigint), notes"]],
)
def test_ctrl_c_ends_it_without_a_trace(flowlog_broker, tmp_path, monkeypatch, arguments):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    command = [sys.executable, "-m", "flowlog", "sql", "-b", flowlog_broker.bootstrap, *arguments]
    with Process(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        try:
            assert process.stdout.readline()
            process.send_signal(signal.SIGINT)
            errors = process.communicate(timeout=stretched(120))[1]
        finally:
            process.kill()
    assert (process.returncode, errors.strip(), list(tmp_path.iterdir())) == (130, b"", [])


APP = """
import flowlog as fl

app = fl.App("my-app")
notes = app.topic("notes", value=dict)

@app.table(notes)
def lengths(length: int, note: dict) -> int:
    return len(note["text"])

@app.table(notes, window=fl.tumbling("1h"))
def hourly(count: int, note: dict) -> int:
    return count + 1

hourly.to("hours")
"""


def test_the_tables_of_an_app_can_be_joined_with_topics(
    run, ask, flowlog_broker, tmp_path, monkeypatch
):
    monkeypatch.setenv("FLOWLOG_HTTP_TOKEN", "t" * 32)
    (tmp_path / "app.py").write_text(APP)
    worker = WorkerProcess(f"{tmp_path}/app.py:app", flowlog_broker.bootstrap, tmp_path, "w", {})
    worker.start()
    try:
        count = (
            "sql",
            "-b",
            flowlog_broker.bootstrap,
            "-o",
            "csv",
            "select count(*) n from hourly",
        )
        wait_until(lambda: run(*count)[1] == "n\n3\n")
        assert '"my-app".lengths' in ask("sql", "show tables")
        text = """select n, l.value, hour(h._window_end) h from notes
            join "my-app".lengths l using (_key) join "my-app".hourly h using (_key) order by n"""
        assert ask("sql", "-o", "csv", text) == f"n,value,h\n-3,5,23\n{2**62},4,23\n,0,23\n"
        text = 'select distinct hour(_key.start) s, hour(_key."end") e from hours'
        wait_until(lambda: ask("sql", "-o", "csv", text) == "s,e\n22,23\n")
        for table, total in ("lengths", 9), ("hourly", 3):
            text = f'select sum(value) n from "my-app-{table}-changelog"'
            wait_until(lambda text=text, total=total: run(*count[:-1], text)[1] == f"n\n{total}\n")
            assert "query its table" in run(*count[:-1], text)[2]
        monkeypatch.delenv("FLOWLOG_HTTP_TOKEN")
        for name in '"my-app".lengths', "lengths":
            assert "needs a token" in run("sql", "-b", flowlog_broker.bootstrap, f"from {name}")[2]
    finally:
        worker.stop()


def test_each_followed_result_has_a_mark_also_an_empty_one(run, ask, flowlog_broker, monkeypatch):
    def write_more(_):
        if (value := next(values, None)) is None:
            raise KeyboardInterrupt
        write(flowlog_broker, "followed", [value])

    ask("topics", "create", "followed", "-p", "1")
    values = iter([1, 2])
    monkeypatch.setattr("flowlog.cli.data.sql.printing._warn", write_more)
    monkeypatch.setattr("flowlog.sql.following.RERUN_S", 0)
    monkeypatch.setattr("flowlog.sql.following.POLL_S", 0)
    text = "select count(*) n from followed having n != 1"
    out = run("sql", "-b", flowlog_broker.bootstrap, "--follow", "-o", "jsonl", text)[1]
    assert out.split() == ['{"_result":1}', '{"n":0}', '{"_result":2}', '{"_result":3}', '{"n":2}']


def test_the_hint_for_a_record_that_does_not_decode_works(run, flowlog_broker, flowlog_topic):
    topic = flowlog_topic()
    write(flowlog_broker, topic, [{"n": 1}, b"caf\xe9\0", {"n": 2}])
    common = ("sql", "-b", flowlog_broker.bootstrap, "-o", "csv")
    code, _, err = run(*common, f'select sum(n) from "{topic}"')
    assert (code, "--on-error null" in err) == (1, True)
    hinted = shlex.split(err.partition("this shows it: flowlog sql ")[2].splitlines()[0])
    code, out, _ = run(*common, *hinted)
    assert (code, out.split()) == (0, ["value", "caf\\xe9\0"])


def test_the_hint_for_a_key_that_does_not_decode_works(run, flowlog_broker, flowlog_topic):
    topic = flowlog_topic()
    send(producer_of(flowlog_broker), topic, [{"key": b"caf\xe9 au lait", "value": {"n": 1}}])
    common = ("sql", "-b", flowlog_broker.bootstrap, "-o", "csv")
    err = run(*common, "--key-format", "msgpack", f'select _key from "{topic}"')[2]
    hinted = shlex.split(err.partition("this shows it: flowlog sql ")[2].splitlines()[0])
    assert run(*common, *hinted)[1] == "_key\ncaf\\xe9 au lait\n"
