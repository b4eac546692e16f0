"""Every route of the console, the registry, a broker and a worker, for each kind of caller."""

import pickle
import re
import shlex
from contextlib import ExitStack, closing
from unittest.mock import MagicMock

import msgspec
import pytest

import flowlog as fl
from flowlog.acls import Operation, Resource
from flowlog.cli.run.broker_http import BrokerRoutes
from flowlog.client.records import OutgoingRecord
from flowlog.client.topics import NewTopic, create_topic
from flowlog.config.sections import WorkerSettings
from flowlog.console.app import Console
from flowlog.console.mount import serving
from flowlog.registry.schemas import head_of
from flowlog.registry.server.routes import _ROUTES
from flowlog.running.workers import new_worker
from flowlog.streams.connection.kafka import KafkaConnection
from flowlog.streams.control.resources.app_acls import letter_acls
from flowlog.streams.queries.query import key_query
from flowlog.streams.queries.remote import Forwarded
from flowlog.streams.runtime.serving.http_routes import build_asgi
from tests.broker.gate.users import allow, deny
from tests.console.guarded import FAILED, SCHEMA, SCRAM, guarded_shop
from tests.console.world import write
from tests.waiting import wait_until

thorough = pytest.mark.thorough

# The statuses for a user without rights, for the reader, and for the admin.
ALL, READER, ADMIN = (200, 200, 200), (403, 200, 200), (403, 403, 200)
PROBES = "GET /healthz", "GET /livez", "GET /readyz"
SPENT, ORDERS, SHOP = {"app": "shop", "table": "spent"}, {"topic": "orders"}, {"app": "shop"}
LETTER = {**SHOP, "ids": []}
FORWARDED = msgspec.msgpack.encode(Forwarded("shop", "", 0, key_query("spent", b"ann"), 1))
BATCHES = msgspec.msgpack.encode({"read": {"id": "1", "filters": [{}]}})
WAIT = b'{"app": "shop", "token": "r~orders~0~0~", "keys": null, "wait_s": 0}'
LEVEL, MODE = {"compatibility": "FULL"}, {"mode": "READWRITE"}

CONSOLE = {
    "GET /status": (ALL, {}),
    "GET /home": (ALL, {}),
    "GET /apps": (ALL, {}),
    "GET /app": (READER, {"name": "shop"}),
    "GET /app/operations": (READER, SHOP),
    "POST /app/diff": ((403, 400, 400), SHOP),  # No version is held; see test_diff_rights.
    "GET /letters": (READER, SHOP),
    "POST /letters/replay": (ADMIN, LETTER),
    "POST /letters/drop": (ADMIN, LETTER),
    "GET /tables": (ALL, {}),
    "GET /table/rows": (READER, SPENT),
    "GET /table/key": (READER, {**SPENT, "key": "ann"}),
    "GET /table/events": ((403, 403, 404), SPENT),  # It is no aggregate.
    "GET /table/state": ((403, 403, 404), SPENT),
    "GET /table/index": (READER, {**SPENT, "index": "value"}),
    "GET /table/ranking": (READER, {**SPENT, "ranking": "best"}),
    "GET /table/changes": (READER, SPENT),
    "GET /topics": (ALL, {}),
    "GET /topics/sizes": (ALL, {"name": "orders"}),
    "POST /topics/create": (ADMIN, {"name": "new"}),
    "POST /topics/delete": (ADMIN, {"name": "orders"}),
    "GET /topic": (READER, {"name": "orders"}),
    "GET /topic/settings": (ADMIN, {"name": "orders"}),
    "GET /records": (READER, ORDERS),
    "GET /record": (READER, {**ORDERS, "partition": 0, "offset": 0}),
    "GET /records/tail": (READER, ORDERS),
    "POST /records/produce": (ADMIN, {**ORDERS, "value": None}),
    "POST /query": (READER, {"sql": "from orders, shop.spent"}),
    "GET /groups": (ALL, {}),
    "GET /group": (READER, {"name": "shop"}),
    "POST /group/reset": ((403, 403, 400), {"name": "shop", "to": "earliest"}),
    "GET /brokers": (ALL, {}),
    "GET /broker": (ALL, {"id": 1}),
    "GET /replicas": (ALL, {}),
    "GET /transactions": (ALL, {}),
    "GET /transactions/hanging": ((200, 403, 200), {}),
    "POST /transactions/abort": ((403, 403, 404), {**ORDERS, "partition": 0, "start_offset": 0}),
    "POST /topic/alter": (ADMIN, {"name": "orders", "reset": ["retention.ms"]}),
    "GET /share-groups": (ALL, {}),
    "GET /share-group": ((403, 403, 404), {"name": "jobs"}),
    "POST /share-group/delete": ((403, 403, 404), {"name": "jobs"}),
    "GET /schemas": (ALL, {}),
    "GET /schema": (READER, {"name": "orders-value"}),
    "GET /users": (ADMIN, {}),
    "POST /users/add": (ADMIN, {"name": "new", "password": "secret"}),
    "POST /users/password": (ADMIN, {"name": "reader", "password": "secret"}),
    "POST /users/remove": (ADMIN, {"name": "reader"}),
    "GET /acls": (ADMIN, {}),
    "GET /acls/check": (ADMIN, {"user": "reader", "resource": "Cluster"}),
    "POST /acls/add": (ADMIN, {"user": "reader", "resource": "Cluster", "operations": ["All"]}),
    "POST /acls/remove": ((403, 403, 404), {"entry": {}}),
}
CASES = {
    "console": {
        "GET /": (ALL, {}),
        "GET /console/{name}": (ALL, {}),
        **{route.replace(" ", " /api/v1"): case for route, case in CONSOLE.items()},
    },
    "broker": {"GET /metrics": (ADMIN, {}), "GET /livez": (ALL, {}), "GET /readyz": (ALL, {})},
    "worker": {
        "GET /v1/tables": (ALL, {}),
        "GET /v1/tables/{table}": (READER, {}),
        "GET /v1/tables/{table}/{key}": (READER, {}),
        "GET /v1/aggregates/{table}/events/{key}": ((403, 403, 400), {}),
        "GET /v1/aggregates/{table}/state/{key}": ((403, 403, 400), {}),
        "GET /v1/indexes/{table}/{index}": (READER, {}),
        "GET /v1/rankings/{table}/{ranking}": (READER, {}),
        "GET /v1/rankings/{table}/{ranking}/changes": (READER, {}),
        "GET /v1/topology": (READER, {}),
        "GET /v1/tasks": (READER, {}),
        "GET /v1/activity": (READER, {}),
        "GET /metrics": (READER, {}),
        "GET /healthz": (ALL, {}),
        "GET /readyz": (ALL, {}),
        "POST /v1/batches/{table}": (READER, BATCHES),
        "POST /v1/lookups/{table}": (READER, b'{"keys": ["ann"]}'),
        "POST /v1/partitions": (READER, FORWARDED),
        "POST /v1/waits": (READER, b'{"app": "shop", "timeout_s": 0, "sinks": false}'),
        "POST /v1/waits/{table}": (READER, WAIT),
    },
    "registry": {
        **{
            f"GET /{path}": (ALL, {})
            for path in ("schemas", "schemas/types", "subjects", "config", "mode", "contexts")
        },
        **{
            f"GET /schemas/ids/*{rest}": (READER, {})
            for rest in ("", "/schema", "/subjects", "/versions")
        },
        **{
            f"GET /subjects/*/versions{rest}": (READER, {})
            for rest in ("", "/*", "/*/schema", "/*/referencedby")
        },
        "POST /subjects/*": (READER, SCHEMA),
        "POST /subjects/*/versions": (ADMIN, SCHEMA),
        "POST /compatibility/subjects/*/versions": (READER, SCHEMA),
        "POST /compatibility/subjects/*/versions/*": (READER, SCHEMA),
        "DELETE /subjects/*": (ADMIN, {}),
        "DELETE /subjects/*/versions/*": (ADMIN, {}),
        **{f"GET /{path}/*": (READER, {}) for path in ("config", "mode")},
        **{f"PUT /config{rest}": (ADMIN, LEVEL) for rest in ("", "/*")},
        **{f"PUT /mode{rest}": (ADMIN, MODE) for rest in ("", "/*")},
        **{f"DELETE /{path}": (ADMIN, {}) for path in ("config", "config/*", "mode", "mode/*")},
    },
}


def listed(routes, prefix=""):
    for route in routes:
        if hasattr(route, "routes"):
            yield from listed(route.routes, route.path)
        else:
            methods = (route.methods or {"ANY"}) - {"HEAD"}
            yield from (f"{method} {prefix}{route.path_format}" for method in methods)


def test_every_route_has_a_case():
    """A route without a rule then fails its case, as the gate refuses even the admin."""
    assert {port: set(cases) for port, cases in CASES.items()} == {
        "console": set(listed(Console(MagicMock())._app.routes)),
        "broker": set(listed(BrokerRoutes(None).app().routes)),
        "worker": set(listed(build_asgi(None, None).routes)),
        "registry": {f"{method} /{path}" for path in _ROUTES for method in _ROUTES[path]},
    }


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    with guarded_shop(tmp_path_factory.mktemp("guarded")) as running:
        register(running, "admin", "orders-value")
        [letter] = running.ask("admin", f"{running.node}/api/v1/letters?app=shop").json()["letters"]
        LETTER["ids"] = [letter["id"]]
        yield running


def register(shop, who, subject, schema=SCHEMA, status=200):
    response = shop.ask(who, f"{shop.node}/subjects/{subject}/versions", "POST", json=schema)
    assert response.status_code == status, response.text
    return response.json()


def answer(shop, who, port, route):
    """The status and the text; of a feed, only the status."""
    method, path = route.split()
    path = path.format(
        name="main.js", table="spent", key="ann", index="value", ranking="best"
    ).replace("ids/*", "ids/1")
    path = path.replace("versions/*", "versions/latest").replace("*", "orders-value")
    # A node's port has a low priority, so its queries could time out on a busy machine.
    is_on_worker = port == "worker" or path == "/api/v1/query"
    url, given = (shop.worker if is_on_worker else shop.node) + path, CASES[port][route][1]
    place = "params" if method == "GET" else "content" if isinstance(given, bytes) else "json"
    with shop.http.stream(method, url, **{place: given}, **shop.login(who)) as response:
        is_feed = "event-stream" in response.headers["content-type"]
        return response.status_code, "" if is_feed else response.read().decode(errors="replace")


@thorough
@pytest.mark.parametrize("port", CASES)
def test_each_route_answers_by_the_callers_rights(shop, port):
    wrong = []
    for route, (statuses, _) in CASES[port].items():
        if port == "registry":
            for restoring in "POST /subjects/*/versions", "PUT /config/*", "PUT /mode/*":
                answer(shop, "token", port, restoring)
        expected = {None: 401, "metrics": 200 if route == "GET /metrics" else 403}
        expected |= dict(zip(("nobody", "reader", "admin"), statuses, strict=True))
        for who, status in expected.items():
            for _ in range(5):  # On a busy machine, the console's own time limits may pass.
                found, text = answer(shop, who, port, route)
                if found != 503 and "SQL_LIMIT" not in text:
                    break
            tells = who == "nobody" and found == 200 and re.search("orders|shop|spent", text)
            if found != (200 if route in PROBES else status) or tells:
                wrong.append(f"{route} for {who}: {found} {text[:300]}")
    assert not wrong, "\n".join(wrong)


@thorough
def test_a_failed_record_is_shown_only_to_readers_of_its_topic(shop):
    paths = "home", "app?name=shop", "letters?app=shop"
    for url in f"{shop.worker}/v1/activity", *(f"{shop.node}/api/v1/{path}" for path in paths):
        wait_until(lambda url=url: FAILED in shop.ask("reader", url).text, what=url)
        wait_until(lambda url=url: "Read on" in shop.ask("analyst", url).text, what=url)
        assert FAILED not in shop.ask("analyst", url).text


@thorough
def test_the_token_of_a_console_has_only_the_rights_of_its_login(shop):
    shop.add_user("watcher")
    kinds = Resource.TOPIC, Resource.GROUP
    shop.acls.add([allow("watcher", Operation.DESCRIBE, kind, "*") for kind in kinds])
    with serving(shop.settings("watcher"), "127.0.0.1:0", mode="auto") as url:
        assert shop.ask(None, f"{url}/livez").status_code == 200
        api = f"{url}/api/v1"
        app = shop.ask("token", f"{api}/app?name=shop")
        assert (app.status_code, FAILED in app.text) == (200, False)
        assert shop.ask("token", f"{api}/table/rows", params=SPENT).status_code == 403
        assert shop.ask("token", f"{api}/letters", params=SHOP).status_code == 403
        query = shop.ask("token", f"{api}/query", "POST", json={"sql": "from shop.spent"})
        assert (query.status_code, "grant-table shop spent" in query.text) == (403, True)
        assert "4200" in shop.ask("reader", f"{api}/table/rows", params=SPENT).text
        users = [shop.ask(who, f"{api}/status").json()["user"] for who in ("token", "reader")]
        assert users == [None, "reader"]
    assert shop.ask("token", f"{shop.node}/api/v1/records", params=ORDERS).status_code == 403


@thorough
def test_a_table_that_is_denied_cannot_be_named_with_a_key(shop):
    params = {"app": "shop", "table": "spent/ann"}
    assert shop.ask("admin", f"{shop.node}/api/v1/table/rows", params=params).status_code == 404


@thorough
def test_a_person_without_the_token_follows_the_hint_and_reads_the_table(shop):
    shop.add_user("newcomer")
    own = shop.login_variables("newcomer") | {"FLOWLOG_HTTP_TOKEN_FILE": "missing"}
    get = "state", "get", "spent", "ann", "--http", shop.worker
    refused = shop.run(*get, **own).stderr
    hint = re.search(r"flowlog (acl grant-table [\w -]+)", refused)
    assert hint, refused
    granted = shop.run(*shlex.split(hint[1]), "--profile", "admin")
    assert granted.returncode == 0, granted.stderr
    wait_until(lambda: shop.ask("newcomer", f"{shop.worker}/v1/tables/spent").is_success, what="it")
    for command in get, ("sql", "from shop.spent", "-o", "json"):
        done = shop.run(*command, **own)
        assert "4200" in done.stdout, done.stderr
    tables = shop.ask("newcomer", f"{shop.worker}/v1/tables").json()["tables"]
    assert [one["name"] for one in tables] == ["spent"]


@thorough
def test_a_history_needs_the_rights_to_the_events_and_to_their_secrets(shop):
    urls = (
        f"{shop.worker}/v1/aggregates/diary/events/ann",
        f"{shop.worker}/api/v1/table/state?app=shop&table=diary&key=ann",
    )

    def all_say(text):
        return all(text in shop.ask("reader", url).text for url in urls)

    for topic in "shop-diary-events", "shop-diary-secrets":
        wait_until(lambda topic=topic: all_say(f"--topic {topic}"), what=f"a refusal for {topic}")
        shop.acls.add([allow("reader", Operation.READ, Resource.TOPIC, topic)])
    wait_until(lambda: all_say('"key":"ann"'), what="the history")


@thorough
def test_feeds_and_sessions_end_with_the_user_the_password_or_the_right(shop):
    urls = (
        f"{shop.worker}/v1/tables/spent/changes?snapshot=false",
        f"{shop.node}/api/v1/table/changes?app=shop&table=spent",
    )
    statuses, feeds, cookies = {"removed": 401, "changed": 401, "revoked": 403}, [], {}
    with ExitStack() as stack:
        for user in statuses:
            shop.add_user(user, "spent")
            form = {"user": user, "password": shop.password(user)}
            cookie = shop.http.post(f"{shop.worker}/login", data=form).headers["set-cookie"]
            shop.http.cookies.clear()
            cookies[user] = {"cookie": cookie.partition(";")[0]}
            for url, login in zip(
                urls, ({"headers": cookies[user]}, shop.login(user)), strict=True
            ):
                lines = stack.enter_context(shop.http.stream("GET", url, **login)).iter_lines()
                assert "event: ready" in lines
                feeds.append(lines)
        shop.users.remove("removed", mechanism=SCRAM)
        shop.users.set_password("changed", "another", mechanism=SCRAM, iterations=4096)
        shop.acls.remove([allow("revoked", Operation.READ, Resource.TOPIC, "shop-spent-changelog")])
        for lines in feeds:
            wait_until(lambda lines=lines: next(lines, None) is None, what="the feed's end")
    for user, status in statuses.items():
        url = f"{shop.worker}/v1/tables/spent"
        assert shop.http.get(url, headers=cookies[user]).status_code == status


@thorough
def test_an_oidc_token_has_the_rights_of_its_user(shop):
    def rows(token):
        headers = {"authorization": f"Bearer {token}"}
        return shop.http.get(f"{shop.node}/api/v1/table/rows", params=SPENT, headers=headers)

    token = shop.keys.token
    tokens = token("reader"), token("analyst"), token("reader", life_s=-1), token("admin", aud="x")
    assert [rows(one).status_code for one in tokens] == [200, 403, 401, 401]


@thorough
def test_a_webhook_needs_its_own_secret_or_else_write_on_its_topic(shop):
    def post(who, path, **options):
        return shop.ask(who, shop.worker + path, "POST", content="text", **options).status_code

    assert [post(who, "/notes") for who in (None, "metrics", "reader")] == [401, 403, 403]
    wait_until(lambda: post("shop", "/notes") == post("token", "/notes") == 204, what="the source")
    secret = {"authorization": "Bearer hook-secret"}
    wait_until(lambda: post(None, "/payments", headers=secret) == 204, what="the source")
    assert post("admin", "/payments") == 401


@thorough
def test_a_subject_follows_its_topic_and_shows_what_it_refers_to(shop):
    shop.add_user("author")
    operations = Operation.READ, Operation.WRITE
    shop.acls.add([allow("author", one, Resource.TOPIC, "books-") for one in operations])
    kind = {"schema": '{"type": "enum", "name": "Kind", "symbols": ["novel"]}'}
    hidden = f"{shop.node}/schemas/ids/{register(shop, 'admin', 'kind', kind)['id']}"
    book = {
        "schema": '{"type": "record", "name": "Book", "fields": [{"name": "k", "type": "Kind"}]}',
        "references": [{"name": "Kind", "subject": "kind", "version": 1}],
    }
    register(shop, "author", "books-new-key")  # The topic does not exist yet.
    register(shop, "author", "books-new-value", book, 403)
    assert shop.ask("author", hidden).status_code == 403
    book_id = register(shop, "admin", "books-new-value", book)["id"]
    assert shop.ask("author", hidden).status_code == 200
    subjects = shop.ask("author", f"{shop.node}/subjects").json()
    assert subjects == ["books-new-key", "books-new-value", "kind"]
    create_topic(shop.cluster, NewTopic("books-new", 1))
    write(shop.cluster, "books-new", OutgoingRecord(None, head_of(book_id) + b"\0"))
    assert "novel" in shop.ask("author", f"{shop.node}/api/v1/records?topic=books-new").text
    own = shop.login_variables("author") | {"FLOWLOG_REGISTRY": shop.node}
    done = shop.run("sql", 'from "books-new"', **own)
    assert "novel" in done.stdout, done.stderr


@thorough
def test_changes_and_denials_are_audited_by_name(shop):
    url, record = (
        f"{shop.node}/api/v1/records/produce?execute=true",
        {"topic": "notes", "value": None},
    )
    for who in "shop", "reader":
        shop.ask(who, url, "POST", json=record)
    register(shop, "shop", "notes-value")
    fields = 'host="127.0.0.1" operation=Write resource=Topic:"notes"'
    for line in (
        f'change principal="User:shop" {fields} api=console/records/produce',
        f'change principal="User:shop" {fields} api=registry',
        f'denied principal="User:reader" {fields}',
    ):
        wait_until(lambda line=line: line in shop.log(), what=line)
    assert "pässword" not in shop.log()


@thorough
def test_a_hidden_topic_of_a_group_is_not_called_the_cluster(shop):
    shop.add_user("onlooker")
    shop.acls.add([allow("onlooker", Operation.DESCRIBE, Resource.GROUP, "shop")])
    refused = shop.run("groups", "describe", "shop", **shop.login_variables("onlooker")).stderr
    assert "Describe on one of the topics" in refused
    assert "--cluster" not in refused
    logged = re.compile('denied principal="User:onlooker".* resource=Topic:')
    wait_until(lambda: logged.search(shop.log()), what="the topic in the broker's log")


@pytest.mark.slow
def test_one_hint_gives_a_person_the_dead_letters_and_another_their_replay(shop):
    def follow_hint(*command):
        refused = shop.run(*command, **own).stderr
        hint = re.search(r"flowlog (acl grant-dlq .*)", refused)
        assert hint, refused
        assert shop.run(*shlex.split(hint[1]), "--profile", "admin").returncode == 0
        done = shop.run(*command, **own)
        assert done.returncode == 0, done.stderr
        return done.stdout

    shop.add_user("support")
    own, url = shop.login_variables("support"), f"{shop.node}/api/v1/letters?app=shop"
    assert "grant-dlq shop --user support" in shop.ask("support", url).text
    assert FAILED in follow_hint("dlq", "list", "shop")
    wait_until(lambda: FAILED in shop.ask("support", url).text, what="the letter")
    assert shop.ask("support", f"{shop.worker}/v1/tables").json()["tables"] == []
    assert "replayed" in follow_hint("dlq", "replay", "shop", "--yes", "--wait", "120")
    LETTER["ids"] = [one["id"] for one in shop.ask("admin", url).json()["letters"]]


@thorough
def test_a_dead_letter_is_decoded_for_those_who_may_see_its_schema(shop):
    schema = {"schema": '{"type": "enum", "name": "Size", "symbols": ["huge"]}'}
    value = head_of(register(shop, "admin", "sizes-value", schema)["id"]) + b"\0"
    create_topic(shop.cluster, NewTopic("sizes-dlq", 1))
    write(shop.cluster, "sizes-dlq", OutgoingRecord(None, value))
    shop.add_user("sorter")
    shop.acls.add(letter_acls("sizes", (), principal="User:sorter", inputs=(), may_replay=False))
    own = shop.login_variables("sorter")
    done = shop.run("dlq", "list", "sizes", **own, FLOWLOG_REGISTRY=shop.node)
    assert (done.returncode, "shown as bytes" in done.stderr) == (0, True), done.stderr
    shop.acls.add([allow("sorter", Operation.READ, Resource.TOPIC, "_schemas")])
    assert '"huge"' in shop.run("dlq", "show", "sizes", **own).stdout


@thorough
def test_apps_and_consoles_reach_the_registry_with_the_clusters_settings(shop, monkeypatch):
    monkeypatch.chdir(shop.folder)
    monkeypatch.setenv("FLOWLOG_REGISTRY", shop.node)
    sender, working = fl.App("counter"), fl.App("counter", registry=shop.node)
    counts = sender.topic("counts", value=fl.avro(int))
    create_topic(shop.cluster, NewTopic("counts", 1))
    with sender.connect(profile="admin") as client:
        client.send(counts, 7)

    working.table(working.topic("counts", value=fl.avro(int)))
    new_worker(working, shop.settings("admin"), WorkerSettings())
    assert working._registry.get().latest_id("counts-value") > 0
    assert shop.password("admin").encode() not in pickle.dumps(working._registry)

    monkeypatch.setenv("FLOWLOG_REGISTRY_TOKEN", shop.token)
    with serving(shop.settings("nobody"), "127.0.0.1:0", mode="auto") as url:
        assert "counts-value" in shop.ask("admin", f"{url}/api/v1/schemas").text


@thorough
def test_a_service_reads_the_live_version_with_the_rights_of_grant_table(shop):
    def connected(user, version):
        app = fl.App("shop", version=version)
        orders = app.topic("orders", value=str)
        tables = orders.count(name="spent"), orders.count(name="visits")
        connection = stack.enter_context(closing(KafkaConnection(app, shop.settings(user))))
        return fl.Client(app, connection), *tables

    with ExitStack() as stack:
        client, spent, visits = connected("reader", version=2)
        client.caught_up(sinks=False)
        assert client.get(spent, "ann") == 4200
        with pytest.raises(fl.FlowlogError, match="you may not read table visits"):
            client.get(visits, "ann")

        shop.add_user("blind", "spent")
        shop.acls.add([deny("blind", Operation.ALL, Resource.TOPIC, "shop.versions")])
        client, spent, _ = connected("blind", version=1)
        assert client.get(spent, "ann") == 4200
        client, spent, _ = connected("blind", version=2)
        with pytest.raises(fl.NotHereError, match=r"the ACLs hide topic shop\.versions"):
            client.get(spent, "ann", wait=0)
