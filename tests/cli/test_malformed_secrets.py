"""A secret in a malformed or wrong setting is refused without being shown."""

from __future__ import annotations

from pathlib import Path

import pytest

from flowlog.base.ports import free_port

PEM = "-----BEGIN PRIVATE KEY-----\nhunter2\n-----END PRIVATE KEY-----"


@pytest.fixture
def refusal(run, tmp_path: Path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("FLOWLOG_BOOTSTRAP", f"127.0.0.1:{free_port()}")

    def refusal(*arguments: str) -> str:
        code, out, err = run(*arguments)
        assert "hunter2" not in out + err
        assert code == 2, err
        return err

    return refusal


@pytest.mark.parametrize(
    "command",
    ["topics list -X", "broker -X", "dev -X", "cluster set", "bench produce t --producer-props"],
)
@pytest.mark.parametrize(
    "rest", [[":hunter2"], [":hunter2=="], [":hunter2secret"], [" hunter2"], ["", "hunter2"]]
)
def test_a_property_without_its_equals_sign(refusal, command: str, rest: list[str]) -> None:
    said = refusal(*command.split(), f"sasl.password{rest[0]}", *rest[1:])
    assert "'sasl.password" in said
    assert "is not KEY=VALUE" in said


@pytest.mark.parametrize("login", ["alice:hunter2", "sasl_ssl://alice:hunter2,x"])
def test_a_login_in_a_bootstrap_address(refusal, login: str) -> None:
    assert "sasl.username" in refusal("topics", "list", "-b", f"{login}@127.0.0.1:{free_port()}")


def test_a_clients_key_in_place_of_its_path(refusal) -> None:
    tls = "-X", "security.protocol=ssl", "-X", f"ssl.key.location={PEM}"
    assert "PEM text" in refusal("cluster", "info", *tls)


def test_a_brokers_key_in_place_of_its_path(refusal, monkeypatch) -> None:
    monkeypatch.setenv("FLOWLOG_HTTP_CERTIFICATE", "http.pem")
    monkeypatch.setenv("FLOWLOG_HTTP_KEY", PEM)
    assert "PEM text" in refusal("broker", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0")
