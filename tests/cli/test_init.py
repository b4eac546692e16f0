"""`flowlog init`, and the cluster that its files describe."""

from __future__ import annotations

import logging
import shlex
import ssl
import stat
from contextlib import ExitStack, suppress
from pathlib import Path
from types import SimpleNamespace

import pytest

from flowlog.base.ports import free_port
from flowlog.cli.run.broker import read_file, refuse_open_listener
from flowlog.cli.run.broker_http import mounted_apps
from flowlog.client.resolving import resolve_settings
from flowlog.client.settings import ClientSettings
from flowlog.config.file import load_config
from tests.deploy.local import PASSWORD, Deployment


def test_the_plain_file_changes_no_default_and_its_comments_are_valid(run, tmp_path):
    assert run("init", str(tmp_path / "new"))[0] == 0
    path = tmp_path / "new/flowlog.toml"
    assert resolve_settings(file=load_config(path)) == ClientSettings()
    lines = path.read_text().splitlines()
    path.write_text("\n".join(line.lstrip("# ") for line in lines if " = " in line or "]" in line))
    (tmp_path / "new/shop.password").write_text("secret")
    assert resolve_settings(file=load_config(path, "prod")).user == "shop"


def test_secrets_are_private_and_are_not_printed(run, tmp_path):
    code, out, err = run("init", "--secure", "--nodes", "a.example,b.example,[::2]", str(tmp_path))
    assert code == 0
    files = list((tmp_path / "secrets").iterdir())
    assert {stat.S_IMODE(path.stat().st_mode) for path in files} == {0o600}
    assert stat.S_IMODE((tmp_path / "secrets").stat().st_mode) == 0o700
    public = out + err + (tmp_path / "flowlog.toml").read_text()
    for name in ("admin.password", "http.token"):
        assert (tmp_path / "secrets" / name).read_text().strip() not in public
    settings = read_file(tmp_path / "flowlog.toml", {}, "node2")
    assert settings["listeners"] == "CLIENTS://0.0.0.0:9092,NODES://0.0.0.0:9192"
    assert settings["advertised.listeners"] == "CLIENTS://b.example:9092,NODES://b.example:9192"
    refuse_open_listener(settings)


def shake_hands(folder, *, server, client, host):
    """In memory. The server requires a certificate, as the nodes' port does."""
    up, down, ends = ssl.MemoryBIO(), ssl.MemoryBIO(), []
    for protocol, name, pipes, options in (
        (ssl.PROTOCOL_TLS_CLIENT, client, (down, up), {"server_hostname": host}),
        (ssl.PROTOCOL_TLS_SERVER, server, (up, down), {"server_side": True}),
    ):
        context = ssl.SSLContext(protocol)
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_verify_locations(folder / "ca.pem")
        context.load_cert_chain(folder / f"{name}.pem")
        ends.append(context.wrap_bio(*pipes, **options))
    for end in ends * 3:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    assert all(end.getpeercert() for end in ends)


def test_the_http_certificate_serves_on_every_node_and_is_no_client(run, tmp_path):
    assert run("init", "--secure", "--nodes", "a.example,10.0.0.2,[::2]", str(tmp_path))[0] == 0
    for host in "flowlog-http", "localhost", "127.0.0.1", "a.example", "10.0.0.2", "::2":
        shake_hands(tmp_path / "secrets", server="http", client="node1", host=host)
    with pytest.raises(ssl.SSLCertVerificationError, match="purpose"):
        shake_hands(tmp_path / "secrets", server="node1", client="http", host="a.example")


@pytest.mark.parametrize("name", ["flowlog.toml", "secrets"])
@pytest.mark.parametrize("make", [Path.touch, Path.mkdir, lambda path: path.symlink_to("gone")])
def test_nothing_is_overwritten_and_nothing_is_left_behind(run, tmp_path, name, make):
    make(tmp_path / name)
    code, _, err = run("init", "--secure", str(tmp_path))
    assert (code, "FILE_EXISTS" in err) == (1, True)
    assert list(tmp_path.rglob("*")) == [tmp_path / name]


@pytest.mark.parametrize(
    "nodes", ["", "1", "a,a", "a:1,a:101", "a:65500", "0.0.0.0", 'a"b', "ä", "a:x"]
)
def test_nodes_that_cannot_work_are_refused(run, tmp_path, nodes):
    assert run("init", "--secure", "--nodes", nodes, str(tmp_path))[0] == 2
    assert not list(tmp_path.iterdir())


@pytest.mark.thorough
def test_the_printed_commands_start_a_secured_cluster_and_an_app(tmp_path):
    """The password, for which the last commands would ask, is given as an argument."""
    with Deployment(tmp_path) as deployment:
        *brokers, health, add_user, grant, worker = deployment.init_secure()
        for number, line in enumerate(brokers):
            deployment.start(f"broker-{number}", shlex.split(line)[1:])
        deployment.wait_for_success(health)
        deployment.run(f"{add_user} --password-file secrets/shop.password")
        assert "needs a user" in deployment.run("flowlog topics list", code=2)
        assert "no password for user 'shop'" in deployment.run(worker, code=2)
        worker += f" -X sasl.password={PASSWORD}"
        assert f"try: {grant.removesuffix(' --profile admin')}\n" in deployment.run(worker, code=1)
        deployment.run(grant)
        http = f"127.0.0.1:{free_port()}"
        arguments = [*shlex.split(worker)[1:], "--processes", "2", "--http", f"{http}+"]
        parent = deployment.start("workers", arguments)
        deployment.check_shop([http])
        children = Path(f"/proc/{parent.pid}/task/{parent.pid}/children").read_text().split()
        assert len(children) == 2
        for path in (f"/proc/{pid}/{part}" for pid in children for part in ("cmdline", "environ")):
            assert PASSWORD.encode() not in Path(path).read_bytes()
        assert "other users can see -X sasl.password" in deployment.logs()
        deployment.stop(parent)


def test_a_node_without_a_client_login_says_what_its_console_needs(
    run, tmp_path, monkeypatch, caplog
):
    assert run("init", str(tmp_path), "--secure")[0] == 0
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("FLOWLOG_PROFILE", "node1")
    monkeypatch.setenv("FLOWLOG_HTTP_LOGINS", "token")
    logging.getLogger().addHandler(caplog.handler)
    with ExitStack() as stack:
        page, others = mounted_apps("127.0.0.1:1", SimpleNamespace(url="https://node"), stack)
    advice = "sasl.password.file in [profile.node1.client]"
    assert advice in page.app.body.decode()
    assert advice in others.app.body.decode()
    assert [(one.levelname, advice in one.getMessage()) for one in caplog.records] == [
        ("WARNING", True)
    ]
