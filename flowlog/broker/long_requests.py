"""Splits large requests into parts, so that other clients are served in between.

A *row* is one entry of a list in a request, such as a partition or a group. Repeated rows are
dropped where they would inflate the response, and oversized group requests are refused.

A client chooses how many rows a request has, and twenty thousand of them take seconds. So a long
request is carried out as if the client had sent several shorter ones, one after the other, and gets
one answer. Reading it and writing the answer is left to a thread, which long requests share.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from operator import attrgetter
from typing import Any, Final

import anyio.to_thread
from kio.schema.errors import ErrorCode

from flowlog.broker.handlers.common.context import Api, Body, RequestContext
from flowlog.broker.handlers.offset_fetch import distinct_groups
from flowlog.records.batch import Buffer
from flowlog.wire.messages import message_classes

logger = logging.getLogger(__name__)

LONG_BYTES: Final = 4096
"""A shorter request cannot hold enough rows to be slow."""
LONG_ANSWERS: Final = frozenset({"list_groups"})
"""APIs whose response is long, however short the request."""
ROWS_AT_ONCE: Final = 200
"""An even number: see `REFUSED_TWICE`."""
AUTO_CREATED_MAX: Final = 1000
"""Once so many topics were created during a Metadata request, its other parts create none."""

Lists = tuple[str, str]
"""Field paths to the rows of a request and to the rows of its response."""

_BY_PARTITION: Final = (("topics.partitions", "topics.partitions"),)
_SHARE_STATES: Final = (("topics.partitions", "results.partitions"),)

ROWS: Final[Mapping[str, Sequence[Lists]]] = {
    "add_partitions_to_txn": (
        (
            "transactions.topics.partitions",
            "results_by_transaction.topic_results.results_by_partition",
        ),
        ("v3_and_below_topics.partitions", "results_by_topic_v3_and_below.results_by_partition"),
    ),
    "alter_client_quotas": (("entries", "entries"),),
    "alter_configs": (("resources", "responses"),),
    "alter_partition_reassignments": (("topics.partitions", "responses.partitions"),),
    "alter_replica_log_dirs": (("dirs.topics.partitions", "results.partitions"),),
    "alter_share_group_offsets": (("topics.partitions", "responses.partitions"),),
    "consumer_group_describe": (("group_ids", "groups"),),
    "create_acls": (("creations", "results"),),
    "create_partitions": (("topics", "results"),),
    "create_topics": (("topics", "topics"),),
    "delete_acls": (("filters", "filter_results"),),
    "delete_groups": (("groups_names", "results"),),
    "delete_records": _BY_PARTITION,
    "delete_share_group_offsets": (("topics", "responses"),),
    "delete_share_group_state": _SHARE_STATES,
    "delete_topics": (("topics", "responses"), ("topic_names", "responses")),
    "describe_configs": (("resources", "results"),),
    "describe_groups": (("groups", "groups"),),
    "describe_producers": (("topics.partition_indexes", "topics.partitions"),),
    "describe_quorum": _BY_PARTITION,
    "describe_share_group_offsets": (("groups.topics.partitions", "groups.topics.partitions"),),
    "describe_transactions": (("transactional_ids", "transaction_states"),),
    "describe_user_scram_credentials": (("users", "results"),),
    "elect_leaders": (
        ("topic_partitions.partitions", "replica_election_results.partition_result"),
    ),
    "find_coordinator": (("coordinator_keys", "coordinators"),),
    "incremental_alter_configs": (("resources", "responses"),),
    "initialize_share_group_state": _SHARE_STATES,
    "leave_group": (("members", "members"),),
    "list_offsets": _BY_PARTITION,
    "metadata": (("topics", "topics"),),
    "offset_commit": _BY_PARTITION,
    "offset_delete": _BY_PARTITION,
    "offset_fetch": (
        ("groups.topics.partition_indexes", "groups.topics.partitions"),
        ("topics.partition_indexes", "topics.partitions"),
    ),
    "offset_for_leader_epoch": _BY_PARTITION,
    "read_share_group_state": _SHARE_STATES,
    "read_share_group_state_summary": _SHARE_STATES,
    "share_group_describe": (("group_ids", "groups"),),
    "txn_offset_commit": _BY_PARTITION,
    "write_share_group_state": _SHARE_STATES,
    "write_txn_markers": (("markers.topics.partition_indexes", "markers.topics.partitions"),),
}
"""Paths to the rows, by API. Each row is independent of the rest of the request."""

ONCE: Final = frozenset(
    {
        "consumer_group_describe",
        "describe_configs",
        "describe_groups",
        "describe_producers",
        "describe_share_group_offsets",
        "describe_transactions",
        "metadata",
        "read_share_group_state",
        "share_group_describe",
    }
)
"""APIs whose duplicate rows are answered once: a few bytes may yield a megabyte of response."""

KEPT: Final = frozenset(
    {"consumer_group_heartbeat", "join_group", "share_group_heartbeat", "sync_group"}
)
"""These requests' contents stay in memory with the member, so `message.max.bytes` bounds them."""
KEPT_BYTES_MIN: Final = 1024 * 1024
"""Allowed even where that setting is lower."""

_NAME: Final = attrgetter("name")
REFUSED_TWICE: Final[Mapping[str, Callable[[Any], Any]]] = {
    "alter_client_quotas": lambda row: frozenset(
        (part.entity_type, part.entity_name) for part in row.entity
    ),
    "create_partitions": _NAME,
    "create_topics": _NAME,
    "delete_topics": lambda row: row if isinstance(row, str) else (row.name, row.topic_id),
    "describe_user_scram_credentials": _NAME,
}
"""Row keys for APIs that reject duplicates: the handler must see both rows in the same part."""


async def answer_in_parts(api: Api, body: Buffer, context: RequestContext) -> Body:
    """Carry out a long request; return its response's body.

    Raises:
        ProtocolError: it cannot be read.
        KafkaError: the handler refuses it without an answer.
    """
    if api.name in KEPT and (refusal := _refuse_if_large(api, len(body), context)):
        return api.write(context.version, refusal)

    def read() -> tuple[Any, Lists | None]:
        request = api.read(context.version, body)
        lists = row_lists(api.name, request)
        return _without_repeats(request, api.name, lists), lists

    thread = context.services.long_request_thread
    request, lists = await anyio.to_thread.run_sync(read, limiter=thread)
    answers = []
    metadata = context.services.metadata
    topics_max = len(metadata.topics) + AUTO_CREATED_MAX
    for part in parts_of(request, lists):
        if api.name == "metadata" and len(metadata.topics) >= topics_max:
            part = replace(part, allow_auto_topic_creation=False)
        answer = api.handle(part, context)
        answers.append(await answer if hasattr(answer, "__await__") else answer)
        if context.client.is_gone:
            break
        await asyncio.sleep(0)

    def write() -> Body:
        whole = answers[0] if lists is None else join(answers, lists[1].split("."))
        return api.write(context.version, whole)

    return await anyio.to_thread.run_sync(write, limiter=thread)


def _refuse_if_large(api: Api, size_bytes: int, context: RequestContext) -> Any | None:
    if size_bytes <= max(KEPT_BYTES_MIN, context.services.config.integer("message.max.bytes")):
        return None
    logger.warning(
        "%s of client %s is refused: it has %d bytes. To allow it, start the broker with a higher "
        "message.max.bytes",
        api.name,
        context.client_id,
        size_bytes,
    )
    *_, response = message_classes(api.name, "response").values()
    return response(error_code=ErrorCode.message_too_large)


def row_lists(name: str, request: Any) -> Lists | None:
    """Which of the API's lists this version of the request has; None: nothing to divide."""
    return next(
        (lists for lists in ROWS.get(name, ()) if getattr(request, lists[0].split(".")[0])), None
    )


def parts_of(request: Any, lists: Lists | None) -> Iterator[Any]:
    """Split a request into shorter ones that together are equivalent."""
    if lists is None:
        yield request
        return
    for part, _ in divide(request, lists[0].split(".")):
        yield part


def _without_repeats(request: Any, name: str, lists: Lists | None) -> Any:
    """Drop duplicate rows; where duplicates are an error, keep two, next to each other."""
    if name == "offset_fetch":
        return replace(request, groups=distinct_groups(request.groups))
    if name in ONCE:
        return each_row_once(name, request)
    if lists is None or name not in REFUSED_TWICE:
        return request
    rows = getattr(request, lists[0])
    same: dict[Any, list[Any]] = {}
    for row in rows:
        same.setdefault(REFUSED_TWICE[name](row), []).append(row)
    pairs = [row for group in same.values() if len(group) > 1 for row in group[:2]]
    others = (group[0] for group in same.values() if len(group) == 1)
    return replace(request, **{lists[0]: (*pairs, *others)})


def each_row_once(name: str, request: Any) -> Any:
    """A request of one of the APIs in `ONCE`, long or short, without repeated rows."""
    return _merged([request], ROWS[name][0][0].split("."))


def _merged(same: Sequence[Any], path: Sequence[str]) -> Any:
    """Merge the rows of one topic or group into a single row."""
    if not path:
        return same[-1]
    field, *inner = path
    by_key: dict[Any, list[Any]] = {}
    for whole in same:
        if (rows := getattr(whole, field)) is None:
            return whole  # It asks for everything.
        for row in rows:
            by_key.setdefault(_identity(row, inner[0]) if inner else _key(row), []).append(row)
    return replace(same[0], **{field: tuple(_merged(rows, inner) for rows in by_key.values())})


def _key(row: Any) -> Any:
    """The deduplication key of a row, ignoring its leader epoch."""
    return row if isinstance(row, str | int) else _identity(row, "leader_epoch")


def divide(whole: Any, path: Sequence[str]) -> Iterator[tuple[Any, int]]:
    """Split a request, or one of its rows, into parts of up to `ROWS_AT_ONCE` innermost rows.

    Yields each part with its row count. `path` is the field path to those rows.
    """
    field, *inner = path
    rows = getattr(whole, field)
    if not rows:
        yield whole, 1
        return
    part: list[Any] = []
    count = 0
    for row in rows:
        for piece, piece_count in divide(row, inner) if inner else ((row, 1),):
            if count + piece_count > ROWS_AT_ONCE:
                yield replace(whole, **{field: tuple(part)}), count
                part = []
                count = 0
            part.append(piece)
            count += piece_count
    yield replace(whole, **{field: tuple(part)}), count


def join(answers: Sequence[Any], path: Sequence[str]) -> Any:
    """Merge the responses to a request's parts, or the rows of one topic or group.

    A top-level error takes precedence over the rows.
    """
    for answer in answers:
        if getattr(answer, "error_code", 0):
            return answer
    field, *inner = path
    rows = [row for answer in answers for row in getattr(answer, field)]
    if inner:
        same: dict[Any, list[Any]] = {}
        for row in rows:
            same.setdefault(_identity(row, inner[0]), []).append(row)
        rows = [join(group, inner) for group in same.values()]
    return replace(answers[0], **{field: tuple(rows)})


def _identity(row: Any, field: str) -> Any:
    """The name or id of a topic, group or transaction: all fields except rows and errors."""
    return tuple(
        getattr(row, name)
        for name in row.__slots__
        if name not in (field, "error_code", "error_message")
    )
