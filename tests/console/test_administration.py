"""Users, ACLs, topic settings and schemas on a secured broker. Shown commands are really run."""

import logging
import shlex
from contextlib import closing, contextmanager
from types import SimpleNamespace

import httpx
import pytest

import flowlog as fl
from flowlog.cli.main import main
from flowlog.client.access.people import DeniedError, Person
from flowlog.client.cluster import Cluster
from flowlog.client.configs import settings_of
from flowlog.client.errors import ClientError
from flowlog.client.offsets import Partition
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.console.api.schemas import list_subjects, show_subject
from flowlog.console.markers import Advance, MarkerCounter
from flowlog.console.mount import serving
from flowlog.registry.server.routes import RegistryApp
from flowlog.registry.server.store import Store
from flowlog.web.server import WebServer
from tests.broker.gate.users import GUARDED
from tests.broker.security.secured import Keys
from tests.console.api import Api, login_of
from tests.console.world import ODD_NAME, register_schemas
from tests.waiting import stretched

pytestmark = [pytest.mark.e2e, pytest.mark.thorough]


@contextmanager
def console_of(settings):
    with (
        serving(settings, "127.0.0.1:0", mode="read-write") as url,
        httpx.Client(
            base_url=url, auth=login_of(settings), trust_env=False, timeout=stretched(60)
        ) as http,
    ):
        yield Api(http)


@pytest.fixture(scope="module")
def logins(tmp_path_factory):
    keys = Keys(tmp_path_factory.mktemp("keys"))
    properties = GUARDED | keys.broker() | {"super.users": "User:admin;User:broker"}
    with fl.Broker(properties=properties) as broker:
        admin, alice = (
            ClientSettings(broker.bootstrap, keys.client("PLAIN", user), timeout_s=60)
            for user in ("admin", "alice")
        )
        create_topic(Cluster(admin), NewTopic("orders", 1))
        register_schemas(Cluster(admin))
        yield SimpleNamespace(admin=admin, alice=alice)


@pytest.fixture(scope="module")
def api(logins):
    with console_of(logins.admin) as api:
        yield api


def run(logins, change, *flags):
    login = [f"-X{key}={value}" for key, value in logins.admin.properties.items()]
    assert not main([*shlex.split(change["command"])[1:], *flags, *login])


def test_a_user_is_added_changed_and_removed_and_no_password_is_shown(api, logins, caplog):
    def log_in(password):
        login = {
            "sasl.mechanism": "SCRAM-SHA-512",
            "sasl.username": "eve",
            "sasl.password": password,
        }
        tls = {k: v for k, v in logins.admin.properties.items() if not k.startswith("sasl.")}
        with closing(
            Cluster(ClientSettings(logins.admin.bootstrap, tls | login, timeout_s=60)).wire
        ) as wire:
            wire.metadata(())

    caplog.set_level(logging.DEBUG, "flowlog")
    answers = [api.post("users/add", name="eve", password="hush-1")]
    assert api.get("users", search="eve")["users"] == []
    answers.append(api.post("users/add", name="eve", password="hush-1", execute=True))
    log_in("hush-1")
    answers.append(api.post("users/add", 400, name="eve", password="hush-2", execute=True))
    answers.append(api.post("users/password", 400, name="eve", password="hush" * 1000))
    answers.append(api.post("users/password", name="eve", password="hush-2", execute=True))
    log_in("hush-2")
    api.post("users/remove", name="eve", execute=True)
    with pytest.raises(ClientError) as refused:
        log_in("hush-2")
    assert refused.value.code == "AUTH_FAILED"
    answers.append(api.post("users/password", 404, name="eve", password="hush-3"))
    assert "hush" not in f"{answers}{caplog.text}"
    assert "will lose its access" in api.post("users/remove", name="admin")["summary"]


@pytest.mark.parametrize(
    "asked",
    [
        {"resource": "Topic", "name": "-a", "prefix": True},
        {"resource": "Group", "name": ODD_NAME, "deny": True, "host": "::1"},
        {"resource": "TransactionalId", "name": "*"},
        {"resource": "Cluster"},
    ],
)
def test_the_shown_commands_add_and_remove_the_same_acls_as_the_console(api, logins, asked):
    user = f"{asked['resource']} {ODD_NAME}"
    asked = {"user": user, "operations": ["All", "Describe"], **asked}
    api.post("acls/add", **asked | {"host": "127.0.0.2"}, execute=True)
    others = api.get("acls", user=user)["acls"]

    def listed():
        rows = api.get("acls", user=user)["acls"]
        assert all(row in rows for row in others)
        return [row for row in rows if row not in others]

    change = api.post("acls/add", **asked)
    assert (len(others), listed()) == (2, [])
    run(logins, change)
    first, second = listed()
    assert [first, second] == change["plan"]
    run(logins, api.post("acls/remove", entry=first), "--yes")
    assert listed() == [second]
    api.post("acls/remove", entry=second, execute=True)
    assert listed() == []
    api.post("acls/remove", 404, entry=second)


@pytest.mark.parametrize(
    ("wrong", "text"),
    [
        ({"name": "shop*"}, "wildcard only"),
        ({"name": None}, "needs a name"),
        ({"host": "office"}, "not an IP address"),
        ({"operations": []}, "at least one"),
        ({"operations": ["Eat"]}, "no operation"),
        ({"resource": "Cluster"}, "has no operation Read"),
    ],
)
def test_an_acl_that_would_never_apply_is_refused(api, wrong, text):
    asked = {"user": "bob", "operations": ["Read"], "resource": "Topic", "name": "a"}
    assert text in api.post("acls/add", 400, **asked | wrong)["error"]


def test_settings_change_only_after_their_plan(api, logins):
    cluster = Cluster(logins.admin)
    default = settings_of(cluster, "orders")["retention.ms"]
    change = api.post("topic/alter", name="orders", settings=["retention.ms=5000"])
    assert change["plan"] == [{"name": "retention.ms", "old": default, "new": "5000"}]
    assert "cannot be undone" in change["summary"]
    run(logins, change)
    assert settings_of(cluster, "orders")["retention.ms"] == "5000"
    api.post("topic/alter", name="orders", reset=["retention.ms"], execute=True)
    assert settings_of(cluster, "orders")["retention.ms"] == default
    assert (
        "retention.ms"
        in api.post("topic/alter", 400, name="orders", settings=["retention.m=1"])["hint"]
    )


def test_the_topic_of_schemas_and_a_registry_give_the_same_answers(api, logins, monkeypatch):
    def answers():
        api.get("schema", 404, name="absent")
        api.get("schema", 404, name=ODD_NAME, version=3)
        return api.get("schemas"), api.get("schema", name=ODD_NAME, version=1)

    listed, first = answers()
    assert [(one["name"], one["version"]) for one in listed["subjects"]] == [
        (ODD_NAME, 2),
        ("parcels-value", 1),
    ]
    assert (first["version"], first["versions"], first["compatibility"]) == (1, [1, 2], "BACKWARD")
    with closing(Store(Cluster(logins.admin))) as store:
        server = WebServer("127.0.0.1:0")
        server.start(RegistryApp(store))
        try:
            monkeypatch.setenv("FLOWLOG_REGISTRY", server.url)
            assert answers() == (listed, first)
            assert store.state.subjects
            with closing(Person(logins.alice, "alice")) as alice:
                context = SimpleNamespace(
                    cluster=Cluster(logins.alice), port_schemas=None, actor=alice
                )
                assert list_subjects(context)["subjects"] == []
                with pytest.raises(DeniedError):
                    show_subject(context, ODD_NAME)
        finally:
            server.stop()


def test_a_login_without_rights_gets_denials_and_no_empty_lists(logins):
    with console_of(logins.alice) as api:
        for path in "users", "acls", "schemas":
            api.get(path, 403)
        api.get("share-group", 403, name="jobs")
        api.post("users/add", 403, name="eve", password="x", execute=True)
        api.post(
            "acls/add", 403, user="alice", operations=["All"], resource="Cluster", execute=True
        )
        api.post("topic/alter", 403, name="orders", settings=["retention.ms=1"], execute=True)


def test_without_read_a_rate_is_a_bound_and_the_denial_is_not_repeated(logins, monkeypatch):
    cluster, part, asked = Cluster(logins.alice), Partition("orders", 0), []
    [leader], call_each = cluster.metadata().brokers, cluster.wire.call_each
    monkeypatch.setattr(
        cluster.wire, "call_each", lambda *call: asked.append(call) or call_each(*call)
    )
    counter = MarkerCounter(cluster)
    for _ in range(2):
        counter.watch({part: 0}, {part: leader})
        [tally] = counter.count([Advance(part, 0, 5)]).values()
        assert (tally.records, tally.is_exact) == (5, False)
    assert len(asked) == 1
