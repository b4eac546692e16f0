"""Questions as people ask them, of two workers: odd keys, wrong words, tables that have nothing yet."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote
from uuid import UUID, uuid4

import anyio
import pytest

import flowlog as fl
from flowlog.errors import ConfigError
from tests.e2e.running_worker import RunningWorker, producing

pytestmark = [pytest.mark.e2e, pytest.mark.thorough]


@dataclass(frozen=True)
class Seat:
    row: int
    letter: str


KEYS: dict[str, tuple[Any, list[Any]]] = {
    "text": (str, ["a", "/home/x", "é ü/ß", "", "..", "a%2Fb", "a+b c", "?x=1#y", "日本", "\n"]),
    "bytes": (bytes, [b"a", b"\xff\x00/", b"AAEC", b"\x00\x01\x02", "é".encode()]),
    "int": (int, [0, -5, 12345678901234567890, 7]),
    "int64": (fl.int64, [0, -5, 2**62]),
    "float": (float, [0.5, 1.0, -1e300]),
    "seat": (Seat, [Seat(1, "a"), Seat(2, "b/ü")]),
    "tuple": (tuple[int, str], [(1, "a"), (2, "5")]),
    "uuid": (UUID, [UUID(int=1), UUID(int=2**100)]),
    "bool": (bool, [True, False]),
}


def make_app(name: str) -> tuple[fl.App, dict[str, Any]]:
    app = fl.App(name, partitions=3)
    return app, {
        kind: app.topic(f"{name}-{kind}", key=key_type, value=str).count(name=kind)
        for kind, (key_type, _) in KEYS.items()
    }


@pytest.fixture(scope="module")
def workers(
    flowlog_broker: Any, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[list[tuple[RunningWorker, dict[str, Any]]]]:
    """Two workers with the same keys in all of their tables, once for every key of the list."""
    bootstrap, name = flowlog_broker.bootstrap, f"app-{uuid4().hex[:8]}"
    (app, tables), (other_app, other_tables) = make_app(name), make_app(name)
    folder = tmp_path_factory.mktemp("state")
    with (
        RunningWorker(app, bootstrap, folder / "a") as one,
        RunningWorker(
            other_app, bootstrap, folder / "b", http=f"{one.worker.own_address}+"
        ) as other,  # the port is taken: the next one is as good, and found
    ):
        both = [(one, tables), (other, other_tables)]

        def all_partitions() -> list[int]:
            return sorted(
                partition
                for worker, _ in both
                for partition in worker.ask("/v1/tables")["tables"][0]["partitions"]
            )

        one.wait_until(
            lambda: all_partitions() == [0, 1, 2] and one.is_ready() and other.is_ready(), "shared"
        )
        for worker, own_tables in both:  # nothing has come yet
            assert anyio.run(own_tables["text"].get, "a") is None
            assert worker.ask("/v1/tables/text/a") == 404
            assert worker.ask("/v1/tables/text")["entries"] == []
        with producing(bootstrap) as producer:
            for kind, (_, keys) in KEYS.items():
                encode = tables[kind]._as_node().state_key_serde.encode
                for key in keys:
                    producer.produce(f"{name}-{kind}", "x", key=encode(key))
        count = sum(len(keys) for _, keys in KEYS.values())
        one.wait_until(
            lambda: (
                sum(len(dict(own[kind].local.items())) for _, own in both for kind in KEYS) == count
            ),
            "counted",
        )
        yield both


@pytest.mark.parametrize("kind", KEYS)
def test_every_worker_finds_every_key(
    workers: list[tuple[RunningWorker, dict[str, Any]]], kind: str
) -> None:
    _, keys = KEYS[kind]
    for worker, tables in workers:
        for key in keys:
            assert anyio.run(tables[kind].get, key) == 1, key

        async def scan(table: Any = tables[kind]) -> list[Any]:
            return [item async for item in table.scan()]

        found = anyio.run(scan)
        assert len(found) == len(keys)
        assert all((key, 1) in found for key in keys)
        entries = worker.ask(f"/v1/tables/{kind}")["entries"]
        assert len(entries) == len(keys)
        for entry in entries:  # a key as it is shown is a key as it can be asked for
            if "key" in entry:
                answer = worker.ask(f"/v1/tables/{kind}/{quote(entry['key'], safe='')}")
                assert (answer["key"], answer["value"]) == (entry["key"], 1)


def test_bytes_that_are_no_text_can_be_asked_for_in_a_url(
    workers: list[tuple[RunningWorker, dict[str, Any]]],
) -> None:
    for worker, _ in workers:
        answer = worker.ask("/v1/tables/bytes/%FF%00%2F")
        assert (answer["key_base64"], answer["value"]) == ("/wAv", 1)
        assert worker.ask("/v1/tables/bytes/%EF%BF%BD%00%2F") == 404


@pytest.mark.parametrize(
    ("kind", "key"),
    [
        ("text", 5),
        ("text", None),
        ("int", "5"),
        ("int", 3.7),
        ("bytes", 3),
        ("bytes", "a"),
        ("seat", (1, "a")),
        ("tuple", Seat(1, "a")),
        ("int64", 2**70),
        ("uuid", "x"),
        ("bool", 1),
    ],
)
def test_a_key_of_another_type_is_refused(
    workers: list[tuple[RunningWorker, dict[str, Any]]], kind: str, key: Any
) -> None:
    for _, tables in workers:
        with pytest.raises(ConfigError, match=f"is not a key of table {kind}"):
            anyio.run(tables[kind].get, key)


@pytest.mark.parametrize(
    ("path", "status"),
    [
        ("none", 404),
        ("none/a", 404),
        ("int/x", 400),
        ("seat/x", 400),
        ("seat/%7B%22row%22%3A%22x%22%7D", 400),
        ("int64/99999999999999999999", 400),
        ("text/a?stale=true", 400),
        ("text/a?stale_ok=yes", 400),
        ("text/a?since=soon", 400),
        ("text/a?wait=long", 400),
        ("text/a?after=x", 400),
        ("text/a?after=9.YQ", 400),
        ("text?limit=1.5", 400),
        ("text?limit=x", 400),
        ("text?limit=1&limit=2", 400),
        ("text?prefix=a&from_key=a", 400),
        ("int?from_key=1", 400),
        ("text?after=1", 400),
    ],
)
def test_a_wrong_question_is_refused(
    workers: list[tuple[RunningWorker, dict[str, Any]]], path: str, status: int
) -> None:
    for worker, _ in workers:
        assert worker.ask(f"/v1/tables/{path}") == status


def test_a_range_and_a_prefix_are_cut_where_they_should(
    workers: list[tuple[RunningWorker, dict[str, Any]]],
) -> None:
    texts = sorted(KEYS["text"][1], key=str.encode)

    async def scan(table: Any, **arguments: Any) -> list[str]:
        return [key async for key, _ in table.scan(**arguments)]

    def ask(question: Callable[[], Any]) -> Any:
        return anyio.run(question)

    for worker, tables in workers:
        table = tables["text"]
        between = [key for key in texts if "/" <= key < "a+"]
        assert ask(lambda table=table: scan(table, from_key="/", to_key="a+")) == between
        assert ask(lambda table=table: scan(table, prefix="a", limit=2)) == ["a", "a%2Fb"]
        found, query = [], "limit=3"
        while query:
            answer = worker.ask(f"/v1/tables/text?{query}")
            found += [entry["key"] for entry in answer["entries"]]
            query = f"limit=3&after={answer['next']}" if answer["next"] else ""
        assert found == texts
