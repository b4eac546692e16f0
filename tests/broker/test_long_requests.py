"""A client may ask for twenty thousand rows at once; the others are served meanwhile."""

from __future__ import annotations

import asyncio
import struct
import threading
from dataclasses import replace
from typing import Any, Final

import anyio
import pytest
from kio.schema.errors import ErrorCode

from flowlog.broker import long_requests
from flowlog.broker.apis import load_apis
from flowlog.broker.groups.group import GroupListing
from flowlog.broker.handlers.common.context import Api, RequestContext
from flowlog.broker.long_requests import ROWS, ROWS_AT_ONCE, _without_repeats, parts_of
from flowlog.wire import codec, messages
from flowlog.wire.messages import fields_of_all_versions
from flowlog.wire.schema import api_name, message_schema

from .disk_client import create
from .local_broker import LocalBroker
from .raw_client import RawClient
from .test_slow_clients import connection_of

pytestmark = [pytest.mark.anyio, pytest.mark.thorough]

LIST_GROUPS: Final = 16
ROW_COUNT: Final = 3 * ROWS_AT_ONCE
TOPIC: Final = "orders"


def request_with(name: str, path: str, count: int) -> Any:
    """A request with `count` rows in the list that `path` leads to, of one topic or group."""
    fields = fields_of_all_versions(name, "request")
    classes = messages.message_classes(name, "request")

    def row(struct: str, number: int) -> Any:
        """One with a name of its own, and a row of its own in each list; else the defaults."""
        values: dict[str, Any] = {}
        for field in fields[struct].values():
            if field.is_array and field.struct is not None:
                values[field.name] = (row(field.struct.name, number),)
            elif field.kind == "string" and not field.is_array and not values:
                values[field.name] = f"{number}"
            elif field.name == "partition":
                values[field.name] = number
        return classes[struct](**values)

    def fill(whole: Any, struct: str, path: list[str]) -> Any:
        field = fields[struct][path[0]]
        rows: list[Any]
        if field.struct is None:
            rows = [f"{n}" if field.kind == "string" else n for n in range(count)]
        elif path[1:]:
            inner = fill(row(field.struct.name, 0), field.struct.name, path[1:])
            rows = [replace(inner, name=TOPIC) if hasattr(inner, "name") else inner]
        else:
            rows = [row(field.struct.name, n) for n in range(count)]
        return replace(whole, **{path[0]: tuple(rows)})

    *_, struct = classes
    return fill(row(struct, 0), struct, path.split("."))


def version_with(api: Api, path: str) -> int:
    """The newest version of a request that has the list."""
    versions = range(api.max_version, api.min_served_version - 1, -1)
    return next(
        v for v in versions if has_path(message_schema(api_name(api.key), v, "request"), path)
    )


def has_path(struct: Any, path: str) -> bool:
    first, _, rest = path.partition(".")
    field = next((f for f in struct.fields if f.name == first), None)
    return field is not None and (not rest or has_path(field.struct, rest))


LISTS: Final = [
    pytest.param(api, lists, id=f"{api.name}: {lists[0]}")
    for api in load_apis().values()
    for lists in ROWS.get(api.name, ())
]


@pytest.mark.parametrize(("api", "lists"), LISTS)
async def test_others_have_their_turn_while_a_long_request_is_carried_out(
    api: Api, lists: tuple[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """And the answer is what it would be if the rows were carried out at once."""
    monkeypatch.setattr(long_requests, "LONG_BYTES", 1000)
    version = version_with(api, lists[0])
    request = request_with(api_name(api.key), lists[0], ROW_COUNT)
    turns = Turns()

    def handle(part: Any, context: RequestContext) -> Any:
        turns.note()
        return api.handle(part, context)

    async with LocalBroker() as broker, await RawClient.connect(broker.bootstrap) as client:
        assert await create(client, TOPIC) is ErrorCode.none
        connection = connection_of(broker, client)
        connection._apis = {**connection._apis, api.key: replace(api, handle=handle)}
        answer = await client.call(api.key, version, request)
        assert turns.seen == sorted(set(turns.seen))
        assert len(turns.seen) >= ROW_COUNT // ROWS_AT_ONCE
        context = RequestContext(connection._services, connection.client, version, None)
        at_once = api.handle(request, context)
        if hasattr(at_once, "__await__"):
            at_once = await at_once
    body = b"".join(api.write(version, at_once))
    assert answer == codec.read_response(api.key, version, body)


async def test_others_have_their_turn_while_all_groups_are_listed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A short request with a long answer, which is written in a thread."""
    api = load_apis()[LIST_GROUPS]
    groups = [GroupListing(f"{n}", "consumer", "Empty", "classic") for n in range(10_000)]
    turns, writers = Turns(), []

    class Listed(list[GroupListing]):
        def __getitem__(self, part: Any) -> Any:
            turns.note()
            return super().__getitem__(part)

    def write(version: int, response: Any) -> Any:
        writers.append(threading.current_thread())
        return api.write(version, response)

    async with LocalBroker() as broker, await RawClient.connect(broker.bootstrap) as client:
        connection = connection_of(broker, client)
        connection._apis = {**connection._apis, api.key: replace(api, write=write)}
        monkeypatch.setattr(connection._services.groups, "list_groups", lambda: Listed(groups))
        request = messages.list_groups.ListGroupsRequest()
        answer = await client.call(api.key, 5, request)
    assert [group.group_id for group in answer.groups] == [group.group_id for group in groups]
    assert len(set(turns.seen)) == 5
    assert writers != [threading.current_thread()]


WHOLE: Final = {
    "alter_user_scram_credentials": "a user must not be in both of its lists",
    "consumer_group_heartbeat": "names become a set",
    "describe_client_quotas": "the first kind that stands twice is an error",
    "describe_log_dirs": "a look at a dictionary for each topic",
    "describe_topic_partitions": "comes in pages",
    "fetch": "has a reader of its own",
    "join_group": "names and bytes to keep",
    "list_config_resources": "numbers become a set",
    "list_groups": "names become a set",
    "list_partition_reassignments": "there are none",
    "list_transactions": "names become a set",
    "produce": "has a reader of its own",
    "share_acknowledge": "the session counts requests",
    "share_fetch": "the session counts requests",
    "share_group_heartbeat": "names become a set",
    "sync_group": "names and bytes to keep",
    "update_features": "all or nothing",
}
"""APIs with lists that are carried out at once, and why that is right."""


@pytest.mark.parametrize("key", [0, 1], ids=["produce", "fetch"])
async def test_records_are_not_asked_for_or_sent_to_more_partitions_than_there_are(
    key: int, caplog: pytest.LogCaptureFixture
) -> None:
    """Nobody has to name one a hundred thousand times, and the broker does not read it through."""
    row = struct.pack(">i", 0) + (struct.pack(">i", -1) if key == 0 else struct.pack(">qi", 0, 100))
    start = struct.pack(">hhi", -1, 1, 1000) if key == 0 else struct.pack(">iiiib", -1, 0, 0, 1, 0)
    name = len(TOPIC).to_bytes(2, "big") + TOPIC.encode()

    def naming(count: int) -> bytes:
        return start + struct.pack(">i", 1) + name + struct.pack(">i", count) + row * count

    async with LocalBroker() as broker, await RawClient.connect(broker.bootstrap) as client:
        assert await create(client, TOPIC) is ErrorCode.none
        await client.send_body(key, 4, naming(1000))
        await client.receive_frame()
        await client.send_body(key, 4, naming(100_000))
        with pytest.raises(anyio.EndOfStream):
            await client.receive_frame()
    assert "too many array elements" in caplog.text


def test_every_api_with_a_list_was_thought_of() -> None:
    with_lists = {
        api.name
        for api in load_apis().values()
        for fields in fields_of_all_versions(api_name(api.key), "request").values()
        if any(field.is_array for field in fields.values())
    }
    assert with_lists == ROWS.keys() | WHOLE.keys()


def test_what_must_stand_once_is_seen_twice_however_far_apart() -> None:
    m = messages.delete_topics
    names = [f"{n}" for n in range(ROW_COUNT)]
    request = m.DeleteTopicsRequest(topic_names=(*names, *names[::50], "0"))
    lists = ("topic_names", "responses")
    request = _without_repeats(request, "delete_topics", lists)
    parts = [part.topic_names for part in parts_of(request, lists)]
    for name in names[::50]:
        assert sorted(part.count(name) for part in parts if name in part) == [2]
    assert {name for part in parts for name in part} == set(names)


class Turns:
    """Counts turns of the event loop, and notes in which of them something happened."""

    def __init__(self) -> None:
        self.seen: list[int] = []
        self._count = 0
        self._next()

    def note(self) -> None:
        self.seen.append(self._count)

    def _next(self) -> None:
        self._count += 1
        asyncio.get_running_loop().call_soon(self._next)
