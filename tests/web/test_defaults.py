"""Ports without any setting in `[http]`: none is open to other machines, or weaker than its login."""

import os
import stat
import subprocess
import sys
import threading
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import replace
from pathlib import Path

import httpx
import psycopg
import pytest
from starlette.responses import PlainTextResponse

import flowlog as fl
from flowlog.acls import Operation, Resource
from flowlog.base.ports import free_port
from flowlog.cli import main
from flowlog.cli.apps import state
from flowlog.client.access.logins import ClusterLogins
from flowlog.client.acls import AclAdmin
from flowlog.client.cluster import Cluster
from flowlog.client.resolving import resolve_settings
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.config.sections import HttpSettings
from flowlog.console.mount import serving
from flowlog.errors import ConfigError, FlowlogError
from flowlog.registry.client import get_from, named_registry
from flowlog.streams.activity.reading import read_app
from flowlog.streams.control.resources.app_acls import table_acls
from flowlog.streams.transports.direct.transport import admin_of
from flowlog.web import challenge
from flowlog.web.challenge import Challenge
from flowlog.web.client import AccessError, open_request
from flowlog.web.own_token import OwnToken, read_own_token
from flowlog.web.port_keys import PortKey
from flowlog.web.server import WebServer, refuse_open_port
from tests.broker.gate.users import GUARDED, allow
from tests.broker.security.secured import PASSWORDS, Keys
from tests.process import Process
from tests.sql.postgres.serving import connect
from tests.sql.postgres.serving import serving as serving_sql
from tests.waiting import stretched, wait_until
from tests.web import default_shop

ELSEWHERE = "192.0.2.1:6066"
"""No machine has this address, so nothing listens even if a refusal is missing."""
TOKEN = "shared-token-0123456789"
WITH_PASSWORD = {
    "security.protocol": "sasl_plaintext",
    "sasl.mechanism": "SCRAM-SHA-512",
    "sasl.username": "alice",
    "sasl.password": "alice-secret",
}
WITH_CERTIFICATE = {"security.protocol": "ssl", "ssl.certificate.location": "alice.pem"}
CUSTOMERS = {"ann": 1, "bob": 2, "cy": 3, "dee": 4, "eve": 5, "flo": 6}


def variables(properties):
    return {f"FLOWLOG_CLIENT__{n.upper().replace('.', '_')}": v for n, v in properties.items()}


def flowlog(*arguments, properties=None):
    command = [sys.executable, "-m", "flowlog", *arguments]
    environment = os.environ | variables(properties or {})
    return subprocess.run(
        command, env=environment, capture_output=True, text=True, timeout=stretched(60)
    )


def ask(url, user=None, method="GET", **options):
    auth = user and (user, PASSWORDS[user])
    return httpx.request(method, url, auth=auth, trust_env=False, timeout=stretched(60), **options)


# Beyond loopback


@pytest.mark.parametrize("address", ["0.0.0.0:6066", "[::]:6066", "10.1.2.3:0", "0.0.0.0:6066+"])
def test_a_port_beyond_loopback_needs_a_token_or_insecure(address):
    for access in (HttpSettings(), HttpSettings(cluster_login="sasl", certificate="http.pem")):
        with pytest.raises(ConfigError, match="accepts remote connections") as refusal:
            refuse_open_port(address, access)
    assert "token_file" in refusal.value.hint
    assert "--insecure" in refusal.value.hint
    refuse_open_port(address, HttpSettings(token=TOKEN))
    refuse_open_port(address, HttpSettings(insecure=True))


@pytest.mark.parametrize("address", ["127.0.0.1:0", ":0", "localhost:0", "127.0.0.2:0"])
def test_a_loopback_port_of_a_process_without_a_login_is_open(address):
    server = WebServer(address, access=resolve_settings().http)
    server.start(PlainTextResponse("inside"))
    try:
        assert ask(server.url).text == "inside"
    finally:
        server.stop()


def test_programs_do_not_start_an_open_port():
    app = default_shop.build()[0]
    with pytest.raises(ConfigError, match="accepts remote connections"):
        app.run("127.0.0.1:1", http=ELSEWHERE, stop=threading.Event())
    with pytest.raises(ConfigError, match="accepts remote connections"), ExitStack() as stack:
        stack.enter_context(serving(resolve_settings("127.0.0.1:1"), ELSEWHERE, mode="auto"))


@pytest.mark.thorough
@pytest.mark.parametrize("command", ["worker", "broker", "console", "dev"])
def test_commands_do_not_start_an_open_port_unless_told_to(command, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with fl.Broker() as broker:
        arguments = {
            "worker": [default_shop.__file__, "-b", broker.bootstrap],
            "broker": ["--listen", "127.0.0.1:0"],
            "console": ["-b", broker.bootstrap],
            "dev": [default_shop.__file__, "--port", "0"],
        }[command]
        refused = flowlog(command, *arguments, "--http", ELSEWHERE)
        allowed = flowlog(command, *arguments, "--http", ELSEWHERE, "--insecure")
    assert refused.returncode == 2
    assert "accepts remote connections" in refused.stderr
    assert f"cannot serve HTTP at {ELSEWHERE}" in allowed.stderr


# The port's own token and key


@contextmanager
def port_of(properties, folder, key=None, **http):
    """The port of a process with this login. Its cluster is away."""
    settings = resolve_settings("127.0.0.1:1", properties, timeout_s=0.1)
    settings = replace(settings, http=replace(settings.http, **http))
    logins = ClusterLogins.if_configured(settings)
    server = WebServer(
        "127.0.0.1:0", access=settings.http, logins=logins, state_dir=folder, key=key
    )

    async def inside(scope, receive, send):
        if caller := scope.get("flowlog.caller"):
            await caller.admit(lambda _: None, {})
        await PlainTextResponse("inside")(scope, receive, send)

    server.start(inside)
    try:
        yield f"127.0.0.1:{server.port}"
    finally:
        server.stop()


def get(access, address, **options):
    with open_request(access, address, "GET", "/", timeout_s=stretched(30), **options) as response:
        return response.read()


def access_of(properties):
    return resolve_settings("127.0.0.1:1", properties).http


def test_the_token_is_in_a_file_for_its_owner_while_the_port_is_open(tmp_path):
    with port_of(WITH_CERTIFICATE, tmp_path) as address:
        [file] = tmp_path.iterdir()
        assert stat.S_IMODE(file.stat().st_mode) == 0o600
        refusal = ask(f"http://{address}/")
        assert refusal.status_code == 401
        assert str(file) in refusal.json()["hint"]
        bearer = {"authorization": f"Bearer {file.read_text().strip()}"}
        assert ask(f"http://{address}/", headers=bearer).text == "inside"
        assert get(access_of(WITH_CERTIFICATE), address) == b"inside"
        file.rename(tmp_path / "unreadable")
        with pytest.raises(AccessError, match="needs a login"):
            get(access_of(WITH_CERTIFICATE), address)
        (tmp_path / "unreadable").rename(file)
    assert not file.exists()


def test_a_port_takes_no_password_that_it_would_pass_on_in_clear_text():
    plain = WITH_PASSWORD | {"sasl.mechanism": "PLAIN"}
    local, remote = (ClientSettings(host, plain).http for host in ("127.0.0.1", "192.0.2.1"))
    assert (local.asks_for_login, local.admits_users) == (True, True)
    assert (remote.asks_for_login, remote.admits_users) == (True, False)
    assert ClientSettings("192.0.2.1", WITH_PASSWORD).http.admits_users


def test_insecure_opens_the_port_and_a_metrics_token_opens_only_metrics(tmp_path):
    with port_of(WITH_PASSWORD, tmp_path, insecure=True) as address:
        assert ask(f"http://{address}/").text == "inside"
    with port_of(WITH_PASSWORD, tmp_path, metrics_token=TOKEN) as address:
        bearer = {"authorization": f"Bearer {TOKEN}"}
        answers = [ask(f"http://{address}{path}", headers=bearer) for path in ("/metrics", "/")]
    assert [answer.status_code for answer in answers] == [200, 403]


def test_servers_use_the_token_while_the_cluster_is_away_unless_they_have_no_login(tmp_path):
    with port_of(WITH_PASSWORD, tmp_path) as address:
        assert get(access_of(WITH_PASSWORD).without_login(), address) == b"inside"
        with pytest.raises(AccessError, match="needs a login"):
            get(access_of({}).without_login(), address, keeps_connection=True)


def test_a_kept_connection_lends_its_login_to_no_other_client(tmp_path):
    with port_of(WITH_PASSWORD, tmp_path) as address:
        owner = access_of(WITH_CERTIFICATE)
        assert [get(owner, address, keeps_connection=True) for _ in "12"] == [b"inside"] * 2
        with pytest.raises(AccessError, match="needs a login"):
            get(access_of({}), address, keeps_connection=True)


def test_a_port_gets_no_file_but_its_own_token(tmp_path):
    other = OwnToken("127.0.0.1", 6066, tmp_path)
    (tmp_path / "password").write_text("alice-secret")
    os.mkfifo(tmp_path / "pipe")
    assert read_own_token(str(other.path), "127.0.0.1", 6066) == other.text
    for name in (other.path.name, "password", "pipe", "missing", "\0"):
        assert read_own_token(f"{tmp_path}/{name}", "127.0.0.1", 606) == ""


def test_a_password_goes_only_to_a_named_port_or_to_the_holder_of_the_advertised_key(tmp_path):
    sent = []
    access = access_of(WITH_PASSWORD)
    access = replace(access, own_login=lambda: sent.append("password") or "Basic YTpi")
    key = PortKey()
    with port_of(WITH_PASSWORD, tmp_path, key) as address:
        with pytest.raises(ConnectionError, match="another process has its port"):
            get(access, f"{address}#{PortKey().fingerprint}")
        with pytest.raises(AccessError, match="needs a login"):
            get(access, address)
        with port_of({}, tmp_path) as open_address:
            assert get(access, open_address, is_named=True) == b"inside"
        assert sent == []
        get(access, f"{address}#{key.fingerprint}")
        get(access, address, is_named=True)
    assert sent == ["password"] * 2


def test_only_a_loopback_port_is_answered_with_a_password():
    class Refusal:
        status = 401
        getheader = Challenge("/file", takes_passwords=True).headers().get

    assert Challenge.of(Refusal, "127.0.0.1") == Challenge("/file", takes_passwords=True)
    assert Challenge.of(Refusal, "192.0.2.1") is None


# Real workers


class Shop:
    """A broker with ACLs, and two workers of `default_shop` that log in as the super user `admin`.

    `alice` may read the table, and `bob` only the topic `private`.
    """

    def __init__(self, folder, stack, mechanism):
        self.folder, self.stack, self._processes = folder, stack, []
        keys = Keys(folder / "keys")
        self.logins = {user: keys.client(mechanism, user) for user in PASSWORDS}
        own = keys.broker("SASL_SSL" if mechanism else "SSL")
        own |= GUARDED | {"super.users": "User:admin;User:broker;User:node"}
        self.broker_properties = own
        self.bootstrap = stack.enter_context(fl.Broker(properties=own)).bootstrap
        self.cluster = Cluster(resolve_settings(self.bootstrap, self.logins["admin"], timeout_s=60))
        create_topic(self.cluster, NewTopic("private", 1))
        with closing(AclAdmin(self.cluster.settings)) as acls:
            inputs = ["orders", "notes", "payments"]
            acls.add(table_acls("shop", ["spent"], principal="User:alice", inputs=inputs))
            acls.add([allow("bob", Operation.READ, Resource.TOPIC, "private")])
        self.urls = [self._start_worker(number) for number in range(2)]
        app, orders, _ = default_shop.build()
        with app.connect(self.bootstrap, settings=self.logins["admin"]) as client:
            for name, cents in CUSTOMERS.items():
                client.send(orders, cents, key=name)
            client.caught_up()
        wait_until(self._share_the_table, what="a task on each worker", deadline_s=90)

    def serve(self, *arguments, path, address=None):
        address = address or f"127.0.0.1:{free_port()}"
        command = [sys.executable, "-m", "flowlog", *arguments, "--http", address]
        environment = os.environ | variables(self.logins["admin"])
        process = Process(command, self.folder / "log", env=environment, cwd=self.folder)
        self._processes.append(self.stack.enter_context(process))

        def answers():
            with suppress(httpx.TransportError):
                return ask(f"http://{address}{path}").is_success

        process.wait_until(answers, path, 90)
        return f"http://{address}"

    def restart_first_worker(self):
        self._processes[0].stop()
        self._start_worker(0, self.urls[0].removeprefix("http://"))
        wait_until(self._share_the_table, what="a task on each worker", deadline_s=90)

    def _start_worker(self, number, address=None):
        arguments = default_shop.__file__, "-b", self.bootstrap, "--state-dir", f"state-{number}"
        return self.serve("worker", *arguments, path="/readyz", address=address)

    def _share_the_table(self):
        workers = read_app(admin_of(self.cluster), "shop").workers
        return sum(bool(worker.report and worker.report.tasks) for worker in workers) == 2

    def read(self, user, **settings):
        app, _, spent = default_shop.build()
        with app.connect(self.bootstrap, settings=self.logins[user] | settings) as client:
            return {name: client.get(spent, name) for name in CUSTOMERS}


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    with ExitStack() as stack:
        yield Shop(tmp_path_factory.mktemp("shop"), stack, "SCRAM-SHA-512")


def delete_topic(url, user, name="private"):
    return ask(f"{url}/api/v1/topics/delete?execute=true", user, "POST", json={"name": name})


@pytest.mark.thorough
def test_a_local_program_without_a_password_reads_and_deletes_nothing(shop):
    url = shop.urls[0]
    paths = "/v1/tables/spent/ann", "/v1/tables", "/api/v1/records?topic=private", "/metrics"
    assert {ask(url + path).status_code for path in paths} == {401}
    assert delete_topic(url, None).status_code == 401
    assert ask(f"{url}/notes", method="POST", content="x").status_code == 401
    refused = flowlog("state", "get", "spent", "ann", "--http", url)
    assert "needs a login" in refused.stderr
    assert shop.cluster.partitions_of("private")


@pytest.mark.thorough
def test_probes_and_webhooks_with_a_secret_need_no_login(shop):
    url = shop.urls[0]
    assert [ask(url + path).status_code for path in ("/healthz", "/readyz")] == [200, 200]
    secret = {"authorization": "Bearer hook-secret"}
    assert ask(f"{url}/payments", method="POST", content="x", headers=secret).status_code == 204


@pytest.mark.thorough
def test_a_worker_and_its_console_do_only_what_the_callers_login_may(shop):
    url = shop.urls[0]

    def statuses(path):
        return [ask(url + path, user).status_code for user in ("alice", "bob")]

    assert statuses("/v1/tables/spent/ann") == [200, 403]
    assert statuses("/api/v1/table/rows?app=shop&table=spent") == [200, 403]
    assert statuses("/api/v1/records?topic=private") == [403, 200]
    assert [delete_topic(url, user).status_code for user in ("alice", "bob")] == [403, 403]
    create_topic(shop.cluster, NewTopic("spare", 1))
    assert delete_topic(url, "admin", "spare").status_code == 200
    assert {"private", "spare"} & set(admin_of(shop.cluster).partition_counts()) == {"private"}
    assert ask(f"{url}/api/v1/status", "bob").json()["has_login"]


@pytest.mark.thorough
def test_each_worker_answers_for_the_other(shop):
    for url in shop.urls:
        rows = ask(f"{url}/v1/tables/spent", "alice").json()["entries"]
        assert {row["key"]: row["value"] for row in rows} == CUSTOMERS


@pytest.mark.thorough
@pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc/net/tcp")
def test_workers_of_different_users_of_the_machine_ask_each_other_with_their_login(shop):
    files = list(shop.folder.glob("state-*/port-*.token"))
    assert len(files) == 2
    with ExitStack() as stack:
        for file in files:
            stack.callback(file.rename(file.with_suffix(".hidden")).rename, file)
        wait_until(lambda: not connections_between(shop.urls), what="closed connections")
        rows = ask(f"{shop.urls[0]}/v1/tables/spent", "alice").json()["entries"]
    assert len(rows) == len(CUSTOMERS)


def connections_between(urls):
    """The open connections to these ports, each of which may have logged in with a token."""
    ports = tuple(f":{httpx.URL(url).port:04X}" for url in urls)
    rows = map(str.split, Path("/proc/net/tcp").read_text().splitlines())
    return [row for row in rows if row[2].endswith(ports) and row[3] == "01"]


@pytest.mark.thorough
@pytest.mark.parametrize("transport", ["direct", "librdkafka"])
def test_a_program_with_a_login_reads_without_new_settings(shop, transport, monkeypatch):
    monkeypatch.setenv("FLOWLOG_TRANSPORT", transport)
    monkeypatch.setattr(
        challenge, "read_own_token", lambda *_: ""
    )  # As another user of the machine.
    assert shop.read("admin") == CUSTOMERS
    assert shop.read("alice") == CUSTOMERS


@pytest.mark.thorough
def test_commands_read_with_their_own_login(shop, monkeypatch):
    arguments = "state", "get", "spent", "ann", "-b", shop.bootstrap, "-o", "json"
    named = flowlog(*arguments, "--http", shop.urls[0], properties=shop.logins["alice"])
    assert (named.returncode, named.stderr) == (0, "")
    denied = flowlog(*arguments, "--http", shop.urls[0], properties=shop.logins["bob"])
    assert "grant-table" in denied.stderr
    monkeypatch.setattr(state, "DEFAULT_WORKER", shop.urls[1].removeprefix("http://"))
    for name, value in variables(shop.logins["alice"]).items():
        monkeypatch.setenv(name, value)
    assert main.main(list(arguments)) == 0


@pytest.mark.thorough
def test_a_console_of_its_own_asks_for_a_login_too(shop):
    url = shop.serve("console", "-b", shop.bootstrap, path="/livez")
    rows = f"{url}/api/v1/table/rows?app=shop&table=spent"
    assert [ask(rows, user).status_code for user in (None, "alice", "bob")] == [401, 200, 403]
    query = {"sql": "select count(*) from shop.spent"}
    answers = [ask(f"{url}/api/v1/query", user, "POST", json=query) for user in ("alice", "bob")]
    assert [answer.is_success for answer in answers] == [True, False], answers[0].text


@pytest.mark.thorough
def test_a_brokers_console_and_registry_ask_for_a_login_if_it_has_one(shop):
    flags = [f"-X{name}={text}" for name, text in shop.broker_properties.items()]
    url = shop.serve("broker", "--data-dir", "other", "--insecure", *flags, path="/readyz")
    assert {ask(url + path).status_code for path in ("/subjects", "/api/v1/topics")} == {401}
    registry = named_registry(url, access=shop.cluster.settings.http)
    assert get_from(registry, "/subjects", list) == []
    with pytest.raises(FlowlogError, match="401"):
        get_from(named_registry(url), "/subjects", list)


@pytest.mark.thorough
def test_the_port_for_postgresql_clients_asks_for_a_login_too(shop):
    with serving_sql(shop.cluster.settings) as server:
        with pytest.raises(psycopg.OperationalError, match="password"):
            connect(server)
        with connect(server, user="alice", password=PASSWORDS["alice"]) as alice:
            assert alice.execute("select count(*) from shop.spent").fetchone() == (len(CUSTOMERS),)
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                alice.execute("from orders")
        with connect(server, user="token", password=server.token_file.read_text().strip()) as owner:
            assert owner.execute("select count(*) from orders").fetchone() == (len(CUSTOMERS),)
    assert not server.token_file.parent.exists()


@pytest.mark.thorough
def test_a_restarted_worker_is_found_with_its_new_key(shop):
    app, _, spent = default_shop.build()
    with app.connect(shop.bootstrap, settings=shop.logins["alice"]) as client:
        assert {name: client.get(spent, name) for name in CUSTOMERS} == CUSTOMERS
        shop.restart_first_worker()
        assert {name: client.get(spent, name) for name in CUSTOMERS} == CUSTOMERS


@pytest.mark.thorough
def test_with_client_certificates_the_token_in_the_state_folder_is_used(tmp_path):
    with ExitStack() as stack:
        shop = Shop(tmp_path, stack, None)
        url = shop.urls[0]
        assert ask(f"{url}/v1/tables/spent/ann").status_code == 401
        assert delete_topic(url, None).status_code == 401
        assert shop.read("admin") == CUSTOMERS
        scan = flowlog("state", "scan", "spent", "--http", url, properties=shop.logins["alice"])
        assert all(name in scan.stdout for name in CUSTOMERS), scan.stderr
