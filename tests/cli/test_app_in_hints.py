"""Once a command has loaded an app, its errors, notes and log lines name the file in place of APP."""

import logging

import pytest

from flowlog.base.logs import (
    FORMAT_VARIABLE,
    JsonFormatter,
    LineFormatter,
    set_app_argument,
    with_app_argument,
)
from flowlog.cli.common.exits import report
from flowlog.cli.common.loading import load_app
from flowlog.cli.common.options import Options
from flowlog.errors import FlowlogError

ERROR = FlowlogError(
    "topic APP has grown",
    hint="move the state first; APP is the app's code",
    try_command="flowlog app repartition APP 8",
)


@pytest.fixture(autouse=True)
def loaded(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "my shop.py").write_text("import flowlog as fl\napp = fl.App('shop')")
    load_app("my shop.py")
    yield
    set_app_argument("")


def test_an_error_names_the_file_only_in_its_command(capsys):
    report(ERROR)
    assert capsys.readouterr().err.splitlines() == [
        "error[ERROR]: topic APP has grown",
        "hint: move the state first",
        "try: flowlog app repartition 'my shop.py' 8",
    ]


def test_an_error_in_a_json_log_names_the_file(capsys, monkeypatch):
    monkeypatch.setenv(FORMAT_VARIABLE, "json")
    report(ERROR)
    assert "\"flowlog app repartition 'my shop.py' 8\"" in capsys.readouterr().err


def test_a_note_names_the_file(capsys):
    Options().note("warning: run flowlog sink resync APP rows")
    assert capsys.readouterr().err == "warning: run flowlog sink resync 'my shop.py' rows\n"


@pytest.mark.parametrize("formatter", [LineFormatter(), JsonFormatter()])
@pytest.mark.parametrize(("logger", "app"), [("flowlog.streams", "'my shop.py'"), ("shop", "APP")])
def test_only_flowlogs_own_log_lines_name_the_file(formatter, logger, app):
    record = logging.makeLogRecord({"name": logger, "msg": "Try: %s", "args": (ERROR.try_command,)})
    assert f"Try: flowlog app repartition {app} 8" in formatter.format(record)


def test_a_command_without_an_app_keeps_the_placeholder(run, capsys):
    run("--version")
    report(ERROR)
    assert "APP is the app's code\ntry: flowlog app repartition APP 8" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("text", "completed"),
    [
        ("run flowlog app reset APP, or", "run flowlog app reset --data d 'my shop.py', or"),
        ("flowlog topics alter t -s a=1 --data d", "flowlog topics alter t -s a=1 --data d"),
        (
            "flowlog sql; flowlog dlq list x --data d",
            "flowlog sql --data d; flowlog dlq list x --data d",
        ),
    ],
)
def test_each_command_in_a_text_names_the_data_folder_once(monkeypatch, text, completed):
    monkeypatch.setattr("flowlog.base.logs._data_option", " --data d")
    assert with_app_argument(text) == completed
