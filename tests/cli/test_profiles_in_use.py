"""Commands and programs with a `flowlog.toml` in the current folder."""

from __future__ import annotations

import getpass
import json
import sys
from pathlib import Path

import pytest

import flowlog as fl
from flowlog.base.ports import free_port
from flowlog.cli.common.options import Options
from flowlog.errors import FlowlogError
from flowlog.security.authority import Authority

TOKEN = "token-of-the-workers"


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def test_a_command_uses_its_profile_and_suggests_commands_with_it(run, flowlog_broker):
    Path("other.toml").write_text(
        f"[client]\nbootstrap = '127.0.0.1:{free_port()}'\n"
        f"[profile.up.client]\nbootstrap = '{flowlog_broker.bootstrap}'"
    )
    assert run("--config", "other.toml", "topics", "list")[0] == 3
    assert run("--profile", "up", "topics", "list", "--config", "other.toml")[0] == 0
    _, _, err = run("topics", "describe", "none", "--config", "other.toml", "--profile", "up")
    assert "try: flowlog topics list --config other.toml --profile up" in err


@pytest.mark.parametrize("command", ["broker", "topics list", "state stores", "worker a.py"])
def test_a_profile_that_does_not_exist_is_refused(run, command):
    for _ in ("without a file", "with one"):
        code, _, err = run(*command.split(), "--profile", "prod")
        assert (code, "no profile 'prod'" in err) == (2, True)
        Path("flowlog.toml").touch()


@pytest.mark.parametrize("command", ["topics list", "cluster health --watch"])
@pytest.mark.parametrize("protocol", ["ssl", "sasl_plaintext"])
def test_a_secured_client_is_told_that_the_listener_is_open(run, flowlog_broker, command, protocol):
    Path("flowlog.toml").write_text(f"""
        [client]
        bootstrap = "{flowlog_broker.bootstrap}"
        security.protocol = "{protocol}"
        sasl = {{mechanism = "PLAIN", username = "ada", password = "secret"}}
    """)
    code, _, err = run(*command.split())
    assert code == 3
    assert f"expects the security protocol plaintext, but this client uses {protocol}" in err


def test_a_terminal_is_asked_for_the_password_once(monkeypatch):
    answers = ["secret"]
    monkeypatch.setattr(getpass, "getpass", lambda _prompt: answers.pop())
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    login = ["security.protocol=sasl_ssl", "sasl.mechanism=PLAIN", "sasl.username=ada"]
    chosen = Options(properties=login)
    assert [chosen.settings().properties["sasl.password"] for _ in range(2)] == ["secret"] * 2
    assert "secret" not in repr(chosen)


def test_a_tested_app_needs_no_secrets():
    Path("flowlog.toml").write_text("[client]\nsasl.password.file = 'only-in-production'")
    app = fl.App("tested")
    names = app.topic("names", value=str)
    counts = names.count(name="counts")
    with app.test(), app.connect() as client:
        client.send(names, "Ada", key="a")
        assert client.get(counts, "a") == 1


@pytest.mark.thorough
def test_workers_and_all_that_ask_them_use_the_token_and_tls(run, flowlog_broker, monkeypatch):
    authority, port = Authority.create(), free_port()
    Path("ca.pem").write_text(authority.pem)
    Path("http.pem").write_text(authority.issue("workers", ["workers.example"]))
    Path("flowlog.toml").write_text(f"""
        [profile.safe]
        client.bootstrap = "{flowlog_broker.bootstrap}"
        worker.http = "127.0.0.1:{port}+"
        [profile.safe.http]
        token = "{TOKEN}"
        certificate = "http.pem"
        ca = "ca.pem"
        server_name = "workers.example"
        worker = "127.0.0.1:{port}"
    """)
    app = fl.App("guarded", partitions=2)
    names = app.topic("guarded-names", value=str)
    counts = names.count(name="counts")
    with app.start(processes=2, profile="safe"), app.connect(profile="safe") as client:
        for key in "abcdef":
            client.send(names, "Ada", key=key)
        client.caught_up()
        assert [client.get(counts, key) for key in "abcdef"] == [1] * 6
        code, out, err = run("state", "scan", "counts", "-o", "json", "--profile", "safe")
        assert (code, [row["value"] for row in json.loads(out)]) == (0, [1] * 6), err
        assert "counts" in run("app", "top", "guarded", "--once", "--profile", "safe")[1]
        assert (
            "does the worker use TLS?" in run("state", "stores", "--http", f"127.0.0.1:{port}")[2]
        )
        monkeypatch.setenv("FLOWLOG_HTTP_TOKEN", "another-token-altogether")
        assert run("state", "stores", "--profile", "safe")[0] == 4
    with app.running(profile="safe") as client:
        client.send(names, "Ada", key="a")
        client.caught_up()
        monkeypatch.delenv("FLOWLOG_HTTP_TOKEN")
        other = fl.App("guarded", partitions=2)
        table = other.topic("guarded-names", value=str).count(name="counts")
        with other.connect(profile="safe") as stranger, pytest.raises(FlowlogError) as caught:
            stranger.get(table, "a")
        assert caught.value.code == "AUTH_FAILED"
