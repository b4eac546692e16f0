"""A worker answers only what is meant for it: others may have had its address before."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

import flowlog as fl
from flowlog.streams.errors import NotHereError, TableMovingError
from flowlog.streams.queries import remote
from flowlog.streams.queries.local import ReadOptions
from flowlog.streams.queries.query import Page, Query, Row, key_query
from flowlog.streams.queries.remote import Forwarded, RoutedTables
from tests.streams.spending import Cents, Euros, spending, to_cents


@pytest.mark.parametrize(
    ("app", "topic_id", "said"),
    [
        ("shop", "7", "partition 0 of table 'counts' is not here"),
        ("bank", "7", "this is a worker of shop, not bank"),
        ("shop", "8", "this worker of shop is connected to another cluster"),
    ],
)
def test_a_question_for_another_app_or_cluster_is_refused(
    app: str, topic_id: str, said: str
) -> None:
    with pytest.raises(NotHereError, match=said):
        RoutedTables(idle_worker()).answer(Forwarded(app, topic_id, 0, Query("counts"), 1))


def test_a_copy_of_any_worker_answers_for_one_that_is_away(monkeypatch: pytest.MonkeyPatch) -> None:
    page = Page([Row(b"k", b"k", b"3", 5)], partition=0, lag=2)

    def query_worker(
        _access: None, address: str, asked: Forwarded, _timeout_s: float
    ) -> Page | str:
        return page if address == "heir:2" and asked.stale_ok else f"{address} is away"

    monkeypatch.setattr(remote, "query_worker", query_worker)
    tables, query = RoutedTables(idle_worker()), key_query("counts", b"k")
    found = tables.find(query, ReadOptions(0, stale_ok=True))
    assert [row.value for row in found] == [b"3"]
    assert found.pages[0].lag == 2
    with pytest.raises(
        TableMovingError, match="partition 0 of table 'counts' is unavailable: dead:1 is away"
    ):
        tables.find(query, ReadOptions(0))


@pytest.mark.parametrize(
    ("client", "worker", "said"),
    [
        ([Euros], [Cents, to_cents], "restart the client"),
        ([Cents, to_cents], [Euros], "restart the worker"),
        ([Cents], [Cents, to_cents], "is not here"),
    ],
)
def test_code_from_before_a_migration_exchanges_no_rows(monkeypatch, client, worker, said):
    asking, asked = idle_worker(), idle_worker()
    asking.topology, asked.topology = (spending(*one)[0].topology() for one in (client, worker))

    def query_worker(_access, _address, request, _timeout_s):
        with pytest.raises(NotHereError) as caught:
            RoutedTables(asked).answer(remote.decode_forwarded(remote._encode(request)))
        return str(caught.value)

    monkeypatch.setattr(remote, "query_worker", query_worker)
    with pytest.raises(TableMovingError, match=said):
        RoutedTables(asking).find(key_query("spent", b"k"), ReadOptions(0))


@pytest.mark.parametrize(
    ("checksums", "said"), [((), "upgrade flowlog"), (("any:1", "3:1"), "another definition")]
)
def test_only_the_same_index_of_another_worker_counts(monkeypatch, checksums, said):
    page = Page([Row(b"k", b"k", b"3", 5)], partition=0, index_checksums=checksums)
    monkeypatch.setattr(remote, "query_worker", lambda *_: page)
    query = Query("counts", index="value")
    with pytest.raises(TableMovingError, match=said):
        next(RoutedTables(idle_worker()).scan(query, ReadOptions(0, stale_ok=True)))


def idle_worker() -> Any:
    """One that has no partition, and knows two others."""
    shop = fl.App("shop")
    shop.topic("clicks", value=str).count(name="counts").index()
    owners = SimpleNamespace(
        get=lambda task_id: "dead:1",
        addresses=lambda: {"dead:1", "heir:2"},
        has_moved=lambda _: False,
    )
    return SimpleNamespace(
        topology=shop.topology(),
        topic_id=lambda topic: "7",
        running=dict,
        known_owner_of=lambda task_id: None,
        partition_count=lambda sub_topology: 1,
        standby_of=lambda table, partition: None,
        own_address="here:3",
        access=None,
        query_refusal_reason=lambda: None,
        owners=owners,
    )
