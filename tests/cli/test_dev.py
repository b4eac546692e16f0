"""What `flowlog dev` decides and shows, without starting anything."""

from __future__ import annotations

import os
import socket
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from queue import Empty
from unittest.mock import Mock

import pytest

from flowlog.base.ports import free_port
from flowlog.cli.getting_started.dev import start_box
from flowlog.cli.processes.children import Events, FilesChanged
from flowlog.cli.processes.session import DevSession, address_in, broker_failed
from flowlog.cli.processes.watching import Watcher, watch_folders
from flowlog.web.server import ALLOW_HOSTS
from tests.waiting import wait_until

Run = Callable[..., tuple[int, str, str]]


def session(*, bootstrap: str, http: str = "", temporary: bool = True) -> DevSession:
    made = DevSession(port=0, data_dir=None if temporary else Path("data"))
    made.bootstrap, made.http, made.data_dir = bootstrap, http, Path("data")
    return made


def test_the_box_says_what_runs_where_and_what_to_try() -> None:
    text = start_box(
        session(bootstrap="127.0.0.1:9092", http="127.0.0.1:6066"),
        app="shop.py",
        watched=Path("folder/shop.py"),
    )
    assert text.splitlines()[1:] == [
        "",
        "  console  http://127.0.0.1:6066",
        "  kafka    127.0.0.1:9092",
        "  data     data (temporary, deleted at the end)",
        "  app      shop.py",
        "  queries  http://127.0.0.1:6066/v1/tables",
        "  reload   on, watching folder",
        "  try      flowlog topics list",
        "           echo hello | flowlog produce TOPIC",
        "           flowlog state stores",
        "  stop     Ctrl-C; twice to stop immediately",
    ]


def test_another_address_is_part_of_what_to_try() -> None:
    text = start_box(session(bootstrap="127.0.0.1:1234", temporary=False), app=None, watched=None)
    assert "  data     data (kept)" in text
    assert "flowlog consume TOPIC --from start -b 127.0.0.1:1234" in text
    assert "queries" not in text


@pytest.mark.parametrize(
    ("line", "address"),
    [
        ("ready: broker 1 on 127.0.0.1:9092, data in /srv/x:1", "127.0.0.1:9092"),
        ("ready [::1]:19092", "[::1]:19092"),
        ("ready", None),
    ],
)
def test_the_address_in_the_ready_line(line: str, address: str | None) -> None:
    assert address_in(line) == address


def test_a_broker_that_fails_hands_on_its_own_error() -> None:
    error = broker_failed(["noise", "error[CONFIG]: unknown setting 'x'", "hint: did you mean"], 1)
    assert (error.code, str(error), error.hint) == ("CONFIG", "unknown setting 'x'", "did you mean")


def test_a_port_in_use_suggests_another() -> None:
    said = ["error[ADDRESS_IN_USE]: 127.0.0.1:9092 is in use by another program"]
    error = broker_failed(said, 9092)
    assert error.code == "ADDRESS_IN_USE"
    assert error.try_command == "flowlog dev --port 9093"


def test_a_broker_that_dies_without_a_word_is_told_as_such() -> None:
    assert str(broker_failed([], 1)) == "the broker exited before it was ready"


def test_a_port_that_is_taken_is_replaced() -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        port = taken.getsockname()[1]
        assert free_port(port) != port


def test_folders_with_python_files_are_watched_and_others_are_not(tmp_path: Path) -> None:
    others = "data/x.csv", ".cache/x.py", "venv/lib/x.py"
    for name in ("shop.py", "pack/__init__.py", "pack/inner/__init__.py", "steps/x.py", *others):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    assert watch_folders(tmp_path / "shop.py") == [
        tmp_path,
        tmp_path / "pack",
        tmp_path / "pack/inner",
        tmp_path / "steps",
    ]


def test_a_folder_that_is_created_later_is_watched(tmp_path: Path) -> None:
    events = Events()

    def is_noticed(file: Path) -> bool:
        file.parent.mkdir(exist_ok=True)
        file.write_text("x = 1")
        with suppress(Empty):
            return events.get(timeout=0.3) == FilesChanged((str(file),))
        return False

    with Watcher(tmp_path, events):
        wait_until(lambda: is_noticed(tmp_path / "shop.py"), what="watching")
        wait_until(lambda: is_noticed(tmp_path / "steps/x.py"), what="watching the new folder")


def test_the_data_of_one_broker_are_not_hidden_by_several(run: Run, tmp_path: Path) -> None:
    (tmp_path / "broker").mkdir()
    code, _out, err = run("dev", "--brokers", "3", "--data", str(tmp_path))
    assert code == 1
    assert "has the data of one broker" in err


def test_an_app_that_is_not_there_is_said_before_anything_starts(run: Run) -> None:
    code, out, err = run("dev", "absent.py")
    assert (code, out) == (2, "")
    assert err.startswith("error[APP_NOT_FOUND]: no file 'absent.py'\n")


def test_the_app_answers_where_http_says(
    run: Run, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    started: list[str] = []

    def start(session: DevSession, *_: object, **__: object) -> int:
        started.append(session.http)
        return 0

    monkeypatch.setattr("flowlog.cli.getting_started.dev._run", start)
    monkeypatch.setenv(ALLOW_HOSTS, "")
    app = tmp_path / "app.py"
    app.touch()
    with socket.create_server(("127.0.0.1", 0)) as taken:
        http = f"127.0.0.1:{taken.getsockname()[1]}"
        assert "already in use" in run("dev", str(app), "--http", http)[2]
        assert run("dev", str(app), "--http", f"{http}+", "--http-allow-host", "a.example")[0] == 0
    assert int(started[0].split(":")[1]) > int(http.split(":")[1])
    assert os.environ[ALLOW_HOSTS] == "a.example"


def test_sessions_whose_workers_do_not_listen_yet_get_different_ports(monkeypatch) -> None:
    port = free_port()
    monkeypatch.setattr("flowlog.cli.processes.session.DEFAULT_HTTP", f"127.0.0.1:{port}+")
    monkeypatch.setattr("flowlog.cli.processes.session.Child", Mock())
    first, second, later = (session(bootstrap="", temporary=False) for _ in range(3))
    with closing(first), closing(second):
        first.start_worker("app.py")
        second.start_worker("app.py")
        assert first.http == f"127.0.0.1:{port}" != second.http
    with closing(later):
        later.start_worker("app.py")
        assert later.http == first.http
