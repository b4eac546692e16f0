"""Personal logins and the gate, before a small app."""

import time
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace

import httpx
import pytest
from starlette.applications import Starlette
from starlette.responses import PlainTextResponse
from starlette.routing import Route

import flowlog as fl
from flowlog.acls import Operation, Resource
from flowlog.base.ports import free_ports
from flowlog.cli.common.options import Options
from flowlog.client import tokens
from flowlog.client.access import logins, people
from flowlog.client.access.logins import ClusterLogins, PersonalSecret
from flowlog.client.acls import AclAdmin
from flowlog.client.admin.users import UserAdmin
from flowlog.client.cluster import Cluster
from flowlog.client.errors import ClientError
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.config.sections import HttpSettings
from flowlog.console import contexts
from flowlog.errors import ConfigError
from flowlog.security import failed_tries
from flowlog.streams.activity.rights import table_right
from flowlog.web.client import AccessError, open_request
from flowlog.web.gate import Caller, GatedRoute, any_login
from flowlog.web.server import WebServer
from tests.broker.gate.users import GUARDED, allow, deny
from tests.broker.security.secured import PASSWORDS, Keys
from tests.e2e.secured_nodes import PLAIN_LINE, SCRAM_LINE, common_settings, secured_node
from tests.waiting import stretched, wait_until

TOKEN, METRICS = "shared-token-0123456789", "metrics-token-0123456789"
ACCESS = HttpSettings(token=TOKEN, metrics_token=METRICS, logins="cluster")
ALICE, SCRAM = ("alice", PASSWORDS["alice"]), "SCRAM-SHA-512"
INSIDE = PlainTextResponse("inside")
APP = Starlette(
    routes=[
        *(GatedRoute(path, INSIDE, any_login) for path in ("/", "/metrics", "/readyz")),
        Route("/forgotten", INSIDE),
    ]
)


@pytest.fixture(scope="module")
def keys(tmp_path_factory):
    return Keys(tmp_path_factory.mktemp("keys"))


@pytest.fixture(scope="module")
def on_flowlog(keys):
    properties = GUARDED | keys.broker() | {"super.users": "User:admin;User:broker"}
    with fl.Broker(properties=properties) as broker:
        yield ClientSettings(broker.bootstrap, keys.client(user="admin"), 60, http=ACCESS).pinned()


@pytest.fixture
def on_kafka(keys, tmp_path):
    port, controller = free_ports(2)
    own = {
        "node.id": "1",
        "process.roles": "broker,controller",
        "listeners": f"SASL_SSL://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}",
        "controller.quorum.voters": f"1@127.0.0.1:{controller}",
        "listener.security.protocol.map": "SASL_SSL:SASL_SSL,CONTROLLER:SASL_SSL",
        "inter.broker.listener.name": "SASL_SSL",
        "sasl.enabled.mechanisms": SCRAM,
        "sasl.mechanism.inter.broker.protocol": SCRAM,
        "sasl.mechanism.controller.protocol": "PLAIN",
        "listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config": SCRAM_LINE,
        "listener.name.controller.sasl.enabled.mechanisms": "PLAIN",
        "listener.name.controller.plain.sasl.jaas.config": PLAIN_LINE,
        "offsets.topic.num.partitions": "1",
    }
    node = secured_node("kafka", tmp_path / "kafka", keys, common_settings(keys) | own)
    node.port = port
    try:
        node.start()
        yield ClientSettings(f"127.0.0.1:{port}", keys.client(user="admin"), 60).pinned()
    finally:
        node.kill()


@contextmanager
def site(settings):
    server = WebServer("127.0.0.1:0", access=ACCESS, logins=ClusterLogins(settings))
    server.start(APP)
    try:
        with httpx.Client(base_url=server.url, trust_env=False, timeout=stretched(90)) as http:
            yield http
    finally:
        server.stop()


def bearer(token):
    return {"authorization": f"Bearer {token}"}


@pytest.mark.parametrize(
    "kind", ["on_flowlog", pytest.param("on_kafka", marks=[pytest.mark.kafka, pytest.mark.slow])]
)
def test_the_cluster_tells_a_persons_rights_until_the_user_is_removed(kind, request, monkeypatch):
    settings = request.getfixturevalue(kind)
    monkeypatch.setattr(people, "RECHECK_S", 0.3)
    read, topic, group = Operation.READ, Resource.TOPIC, Resource.GROUP
    with ExitStack() as stack:
        acls, users, judge = (
            stack.enter_context(closing(one(settings)))
            for one in (AclAdmin, UserAdmin, ClusterLogins)
        )
        for name in "a-there", "a-denied", "hidden":
            create_topic(Cluster(settings), NewTopic(name, 1))
        acls.add([allow("bob", read, topic, name) for name in ("a-", "shop-spent-changelog")])
        acls.add([deny("bob", read, topic, "a-denied"), allow("bob", read, group, "own")])
        acls.add([allow("bob", Operation.DESCRIBE, Resource.CLUSTER, "kafka-cluster")])
        bob, admin = (
            judge.log_in(PersonalSecret(user, PASSWORDS[user]), host="")
            for user in ("bob", "admin")
        )
        wait_until(lambda: bob.may(Operation.DESCRIBE, Resource.CLUSTER), what="the last ACL")
        own = {"a-there", "a-absent", "a-no/topic.proto"}
        names = {*own, "a-denied", "hidden", "absent"}
        assert (bob.allowed(read, topic, names), admin.allowed(read, topic, names)) == (own, names)
        assert not bob.allowed(Operation.WRITE, topic, names)
        assert bob.allowed(Operation.DESCRIBE, group, ["own", "other"]) == {"own"}
        assert [one.may(Operation.ALTER, Resource.CLUSTER) for one in (bob, admin)] == [False, True]
        assert [bob.has(table_right("shop.v3", one)) for one in ("spent", "other")] == [True, False]
        assert "absent" not in Cluster(settings).topic_names()
        users.remove("bob", mechanism=SCRAM)

        def is_refused():
            try:
                return bob.confirm()
            except ClientError as error:
                return error.code == "AUTH_FAILED"

        wait_until(is_refused, what="the refusal")


def test_a_route_without_a_rule_is_refused(on_flowlog):
    with site(on_flowlog) as http:
        assert http.get("/", auth=ALICE).text == "inside"
        assert http.get("/forgotten", auth=ALICE).json()["error"] == "this route has no rule"


def test_a_session_ends_when_its_oidc_token_expires(on_flowlog, keys, monkeypatch):
    monkeypatch.setattr(people, "RECHECK_S", 0.0)
    with site(on_flowlog) as http:
        http.post("/login", data={"token": keys.token(life_s=600)})
        assert http.get("/").text == "inside"
        later = type("Later", (), {"time": lambda: time.time() + 601})
        monkeypatch.setattr(tokens, "time", later)
        assert http.get("/").status_code == 401


def test_wrong_passwords_lock_out_neither_sessions_nor_tokens(on_flowlog, monkeypatch):
    monkeypatch.setattr(failed_tries, "TRIES_MAX", 2)
    with site(on_flowlog) as http:
        http.post("/login", data={"user": ALICE[0], "password": ALICE[1]})
        session, http.cookies = dict(http.cookies), {}
        tries = ("alice", "a"), ("admin", ALICE[1]), ALICE
        assert [http.get("/", auth=one).status_code for one in tries] == [401, 401, 429]
        assert http.get("/", headers=bearer(TOKEN)).text == "inside"
        http.cookies = session
        assert http.get("/").text == "inside"


def test_a_password_from_another_machine_needs_tls(on_flowlog):
    remote = {"x-forwarded-for": "192.0.2.1"}
    with site(on_flowlog) as http:
        assert "needs TLS" in http.get("/", auth=ALICE, headers=remote).json()["error"]
        assert 'name="password"' not in http.get("/", headers=remote | {"accept": "text/html"}).text
        assert http.get("/", auth=ALICE, headers=remote | {"x-forwarded-proto": "https"}).is_success


def test_our_client_sends_a_password_without_tls_only_where_the_user_says(on_flowlog, keys):
    access = HttpSettings(logins="cluster", own_login=lambda: f"Bearer {keys.token()}")
    with site(on_flowlog) as http:
        request = access, str(http.base_url), "GET", "/"
        with open_request(*request, timeout_s=60, is_named=True) as response:
            assert response.read() == b"inside"
        with pytest.raises(AccessError, match="not trusted"), open_request(*request, timeout_s=60):
            pass


@pytest.mark.parametrize(
    "resolve", [Options.http, lambda one: one.settings(serves_people=True).http]
)
def test_a_named_login_decides_although_the_token_is_readable(
    on_flowlog, tmp_path, caplog, resolve
):
    (file := tmp_path / "flowlog.toml").write_text(
        f'[http]\nlogins = "cluster"\ntoken = "{TOKEN}"\n'
        '[client]\nsecurity.protocol = "sasl_ssl"\nsasl.mechanism = "SCRAM-SHA-512"'
    )

    def ask(*properties, is_named=True):
        access = resolve(Options(config_file=str(file), properties=list(properties)))
        url = str(http.base_url)
        with open_request(access, url, "GET", "/", timeout_s=60, is_named=is_named) as response:
            return response.read()

    wrong = "sasl.username=alice", "sasl.password=wrong"
    with site(on_flowlog) as http:
        assert ask() == ask("sasl.username=alice", f"sasl.password={ALICE[1]}") == b"inside"
        with pytest.raises(AccessError, match="does not accept your login"):
            ask(*wrong)
        assert "shared token decides" not in caplog.text
        assert ask(*wrong, is_named=False) == b"inside"
        assert "shared token decides" in caplog.text


def test_without_the_cluster_people_get_503_and_tokens_and_probes_work(keys, monkeypatch):
    monkeypatch.setattr(people, "RECHECK_S", 0.0)
    with ExitStack() as stack:
        with fl.Broker(properties=keys.broker()) as broker:
            http = stack.enter_context(site(ClientSettings(broker.bootstrap, keys.client(), 30)))
            assert http.get("/", auth=ALICE).text == "inside"
        for login in ALICE, ("bob", "unchecked"):
            assert http.get("/", auth=login).status_code == 503
        assert http.get("/readyz").is_success
        assert http.get("/", headers=bearer(TOKEN)).is_success
        assert http.get("/metrics", headers=bearer(METRICS)).is_success


def test_passwords_count_as_guesses_of_the_token_while_the_cluster_is_away(on_flowlog, monkeypatch):
    def unreachable(*_):
        raise ClientError("no broker answers", code="CANNOT_CONNECT")

    def statuses(*tries):
        return [http.get("/", auth=one).status_code for one in tries]

    monkeypatch.setattr(failed_tries, "TRIES_MAX", 2)
    monkeypatch.setattr(failed_tries, "TRIES_WINDOW_S", 3600)
    token = "anyone", TOKEN
    with site(on_flowlog) as http:
        assert statuses(ALICE, ("admin", PASSWORDS["admin"]), token) == [200, 200, 200]
        with monkeypatch.context() as outage:
            outage.setattr(ClusterLogins, "resume", unreachable)
            assert statuses(("bob", "a"), token, ("bob", "b"), token) == [503, 200, 503, 503]
            assert http.get("/", headers=bearer(TOKEN)).is_success
        assert statuses(ALICE, token) == [200, 429]


def test_each_person_has_a_context_which_makes_room_or_closes_when_idle(on_flowlog, monkeypatch):
    monkeypatch.setattr(contexts, "CONTEXTS_MAX", 1)
    monkeypatch.setattr(logins, "RECHECK_S", 0.02)
    with (
        closing(ClusterLogins(on_flowlog)) as judge,
        closing(contexts.Contexts(on_flowlog, "auto", (), None)) as kept,
    ):
        first, second = (
            kept.of(Caller(judge.resume(PersonalSecret(user, PASSWORDS[user]))))
            for user in ("admin", "alice")
        )
        assert (first.settings.user, second.settings.user) == ("admin", "alice")
        assert first.closing.wait(60)
        assert not second.closing.is_set()
        monkeypatch.setattr(logins, "IDLE_S", 0.0)
        assert second.closing.wait(60)


@pytest.mark.parametrize("protocol", ["plaintext", "ssl"])
def test_a_listener_that_checks_no_password_cannot_judge_people(protocol):
    with pytest.raises(ConfigError, match="checks passwords"):
        ClusterLogins(ClientSettings(properties={"security.protocol": protocol}))


@pytest.mark.parametrize("token", ["", METRICS])
def test_the_other_logins_need_a_token_of_its_own_beside_them(token):
    with pytest.raises(ConfigError, match="token"):
        WebServer("127.0.0.1:0", access=replace(ACCESS, token=token))
