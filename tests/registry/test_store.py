"""Several servers on one topic."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

import flowlog as fl
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.registry.schemas import Schema
from flowlog.registry.server.decisions import register
from tests.registry.serving import serving

pytestmark = pytest.mark.thorough


def fixed(size):
    return {"schema": json.dumps({"type": "fixed", "name": "F", "size": size})}


def test_servers_that_write_at_once_give_no_id_twice_and_read_each_others_writes():
    with fl.Broker() as broker, ExitStack() as stack:
        servers = [stack.enter_context(serving(broker.bootstrap)) for _ in range(3)]
        servers[0].put("/config", json={"compatibility": "NONE"}).raise_for_status()

        def register(number):
            own, other = servers[number % 3], servers[(number + 1) % 3]
            answer = own.post("/subjects/a/versions", json=fixed(number)).raise_for_status().json()
            assert other.post("/subjects/a", json=fixed(number)).json()["id"] == answer["id"]
            return answer["id"], answer["version"]

        with ThreadPoolExecutor(6) as pool:
            found = list(pool.map(register, range(1, 10)))
        assert sorted(found) == [(n, n) for n in range(1, 10)]
        fresh = stack.enter_context(serving(broker.bootstrap))
        for number, (schema_id, _) in enumerate(found, 1):
            assert fresh.get(f"/schemas/ids/{schema_id}/schema").json()["size"] == number


def test_a_server_that_was_overtaken_while_it_decided_decides_again(caplog):
    with (
        fl.Broker() as broker,
        serving(broker.bootstrap) as slow,
        serving(broker.bootstrap) as fast,
    ):
        assert slow.post("/subjects/a/versions", json=fixed(1)).json()["id"] == 1

        def decide(state):
            decision = register(state, "b", Schema('"int"'), schema_id=None, version=None)
            assert fast.post("/subjects/c/versions", json=fixed(2)).json()["id"] == 2
            return decision

        assert slow.store.change(decide).id == 3
    assert "Fatal" not in caplog.text


def test_a_topic_that_would_lose_schemas_is_not_written():
    with fl.Broker() as broker, serving(broker.bootstrap) as http:
        create_topic(Cluster(ClientSettings(bootstrap=broker.bootstrap)), NewTopic("_schemas", 1))
        assert (
            "must be compact" in http.post("/subjects/a/versions", json=fixed(1)).json()["message"]
        )
