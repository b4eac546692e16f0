"""The REST API, on a store in memory."""

import json
from contextlib import ExitStack
from types import SimpleNamespace

import pytest
from starlette.routing import Router

from flowlog.base.ports import free_ports
from flowlog.cli.run.broker_http import mounted_apps
from flowlog.config.sections import HttpSettings
from flowlog.registry.server.state import Record, State
from tests.registry.serving import MemoryStore, serving


def record(*fields, name="Order"):
    return {"schema": json.dumps({"type": "record", "name": name, "fields": list(fields)})}


ID = {"name": "id", "type": "long"}
NOTE = {"name": "note", "type": "string"}
FIRST, SECOND, STRICT = record(ID), record(ID, NOTE | {"default": ""}), record(ID, NOTE)


@pytest.fixture(scope="module")
def server():
    with serving() as client:
        yield client


@pytest.fixture
def http(server):
    vars(server.store).update(vars(MemoryStore()))
    return server


def add(http, subject, schema):
    """The id, or the error's code."""
    answer = http.post(f"/subjects/{subject}/versions", json=schema).json()
    return answer.get("error_code") or answer["id"]


def code(response):
    assert str(response.json()["error_code"]).startswith(str(response.status_code))
    return response.json()["error_code"]


def test_a_schema_has_one_id_in_all_subjects_and_spellings(http):
    spaced = {"schema": json.dumps(json.loads(FIRST["schema"]), indent=2, sort_keys=True)}
    assert [add(http, *one) for one in [("a", FIRST), ("a", spaced), ("a", SECOND)]] == [1, 1, 2]
    assert add(http, "b%2Fc.proto", FIRST) == 1
    assert http.get("/subjects").json() == ["a", "b/c.proto"]
    assert http.get("/subjects/a/versions").json() == [1, 2]
    assert http.get("/subjects/a/versions/latest").json()["id"] == 2
    assert http.post("/subjects/a", json=spaced).json()["version"] == 1
    assert http.get("/schemas/ids/1/subjects").json() == ["a", "b/c.proto"]
    assert http.get("/schemas/ids/2/schema").json() == json.loads(SECOND["schema"])


def test_what_is_missing_or_malformed_has_confluents_error_code(http):
    add(http, "a", FIRST)
    assert code(http.get("/subjects/b/versions")) == 40401
    assert code(http.get("/subjects/a/versions/2")) == 40402
    assert code(http.get("/schemas/ids/2")) == 40403
    assert code(http.post("/subjects/a", json=SECOND)) == 40403
    assert code(http.get("/subjects/a/versions/x")) == 42202
    assert code(http.put("/config", json={"compatibility": "SOME"})) == 42203
    assert code(http.put("/config", json={"compatibility": "NONE", "alias": "b"})) == 42203
    assert code(http.post("/subjects/a/versions", content=b"{")) == 400
    assert code(http.post("/subjects/a/versions", json={"schema": " " * 10**6})) == 413
    for bad in "{", '"nothing"', "5", '{"type":"record"}', "[" * 5000:
        for kind in "AVRO", "JSON":
            assert add(http, "b", {"schema": bad, "schemaType": kind}) == 42201
    assert add(http, "b", FIRST | {"ruleSet": {"domainRules": [{"name": "encrypt"}]}}) == 42201


@pytest.mark.parametrize(
    ("level", "schemas", "is_taken"),
    [
        ("BACKWARD", [FIRST, STRICT], False),
        ("BACKWARD", [STRICT, FIRST], True),
        ("FORWARD", [FIRST, STRICT], True),
        ("FORWARD", [STRICT, FIRST], False),
        ("FULL", [FIRST, SECOND], True),
        ("FULL", [STRICT, FIRST], False),
        ("BACKWARD", [FIRST, SECOND, STRICT], True),
        ("BACKWARD_TRANSITIVE", [FIRST, SECOND, STRICT], False),
        ("FORWARD_TRANSITIVE", [STRICT, SECOND, FIRST], False),
        ("BACKWARD", [FIRST, {"schema": "{}", "schemaType": "JSON"}], False),
        ("NONE", [FIRST, {"schema": "{}", "schemaType": "JSON"}], True),
    ],
)
def test_the_level_decides_which_change_is_taken(http, level, schemas, is_taken):
    http.put("/config/a", json={"compatibility": level})
    assert [add(http, "a", one) for one in schemas[:-1]] == list(range(1, len(schemas)))
    checked = http.post("/compatibility/subjects/a/versions?verbose=true", json=schemas[-1]).json()
    assert checked["is_compatible"] == is_taken != bool(checked["messages"])
    assert add(http, "a", schemas[-1]) == (len(schemas) if is_taken else 409)


def test_a_soft_delete_keeps_the_id_readable_and_a_hard_one_never_frees_it(http):
    add(http, "a", FIRST), add(http, "a", SECOND)
    assert code(http.delete("/subjects/a/versions/2?permanent=true")) == 40407
    assert http.delete("/subjects/a/versions/latest").json() == 2
    assert code(http.delete("/subjects/a/versions/2")) == 40406
    assert http.get("/subjects/a/versions").json() == [1]
    assert http.get("/subjects/a/versions?deleted=true").json() == [1, 2]
    assert http.get("/schemas/ids/2").status_code == 200
    assert code(http.delete("/subjects/a?permanent=true")) == 40405
    assert http.delete("/subjects/a").json() == [1]
    assert (http.get("/subjects").json(), http.get("/subjects?deleted=true").json()) == ([], ["a"])
    assert http.delete("/subjects/a?permanent=true").json() == [1, 2]
    assert code(http.get("/schemas/ids/2")) == 40403

    http.store.state = State()
    for key, value in dict(http.store.records).items():  # compaction
        if value is not None:
            http.store.state.apply(Record(key, value))
    assert add(http, "a", STRICT) == 3


def test_a_schema_that_another_refers_to_stays(http):
    reference = {"name": "Item", "subject": "item", "version": -1}
    order = record({"name": "item", "type": "Item"}) | {"references": [reference]}
    assert add(http, "order", order) == 42201
    assert [add(http, "item", record(ID, name="Item")), add(http, "order", order)] == [1, 2]
    assert http.get("/schemas/ids/2").json()["references"] == [reference | {"version": 1}]
    assert http.get("/subjects/item/versions/1/referencedby").json() == [2]
    assert code(http.delete("/subjects/item")) == 42206
    http.put("/config/item", json={"compatibility": "NONE"})
    add(http, "item", record(ID, NOTE, name="Item"))
    assert add(http, "order", order) == 409
    http.delete("/subjects/order"), http.delete("/subjects/item")
    assert code(http.delete("/subjects/item?permanent=true")) == 42206


def test_an_open_port_without_a_token_takes_no_changes():
    server = SimpleNamespace(host="0.0.0.0", access=HttpSettings())
    with ExitStack() as stack:
        routes = Router(mounted_apps(f"127.0.0.1:{free_ports(1)[0]}", server, stack))
        http = stack.enter_context(serving(wrap=lambda _: routes))
        assert http.get("/schemas/types").status_code == 200
        assert add(http, "a", FIRST) == code(http.delete("/subjects/a")) == 403


def test_modes(http):
    assert add(http, "a", FIRST | {"id": 70}) == 42205
    assert http.put("/mode", json={"mode": "IMPORT"}).json() == {"mode": "IMPORT"}
    assert add(http, "a", FIRST) == 42205
    assert add(http, "a", FIRST | {"id": 70, "version": 4}) == 70
    assert add(http, "b", SECOND | {"id": 70}) == 42205
    assert add(http, "a", SECOND | {"id": 71, "version": 4}) == 42205
    http.put("/mode", json={"mode": "READONLY"})
    assert (add(http, "a", FIRST), add(http, "a", SECOND)) == (70, 42205)
    assert code(http.delete("/subjects/a")) == 42205
    http.put("/mode/a", json={"mode": "READWRITE"})
    assert add(http, "a", SECOND) == 71
    assert http.get("/subjects/a/versions").json() == [4, 5]
    assert code(http.put("/mode", json={"mode": "IMPORT"})) == 42205


def test_records_in_confluents_format_are_read_and_written(http):
    key = b'{"keytype":"SCHEMA","subject":"a","version":1,"magic":1}'
    value = rb'{"subject":"a","version":1,"id":9,"guid":"x","schema":"\"int\"","deleted":false}'
    http.store.state.apply(Record(key, value))
    assert http.get("/subjects/a/versions/1").json()["schema"] == '"int"'
    deleted = (
        b'{"keytype":"DELETE_SUBJECT","subject":"a","magic":0}',
        b'{"subject":"a","version":1}',
    )
    http.store.state.apply(Record(*deleted))
    assert http.delete("/subjects/a?permanent=true").json() == [1]
    assert http.store.records[-1] == (key, None)
