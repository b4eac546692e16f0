"""Plays a story of what groups commit to topics, and tells what they have committed then.

    commit g t:0=5 t:1=7     rows of one request of a tool; also `of=3` (the topic's id), in=8 (a
                             producer's transaction), keep= (milliseconds), note=, generation=
    end 8 / abort 8          the producer's transaction
    join g topics=t,u        a member of the classic protocol, which stays until `leave g`
    ask g t:0 t:3            OffsetFetch; `of=4`: of the topic with that id
    remove g t:0             OffsetDelete
    delete g                 DeleteGroups; `forget t`: a topic is deleted, `of=3`: only the one with that id
    restart                  another coordinator reads the log
    tick at=3000             nothing but time passes; every line may say at= in milliseconds

Behind `->` stand the errors, if any, and the groups that changed: `5?` may be moved by a transaction.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from uuid import UUID

from kio.schema.errors import ErrorCode

from flowlog.broker.groups import offset_requests
from flowlog.broker.groups.context import GroupConfig
from flowlog.broker.groups.records.types import MemberProtocol
from flowlog.broker.groups.requests import (
    NO_RETENTION,
    CommitRequest,
    CommitRow,
    LeavingMember,
    WantedOffsets,
)
from flowlog.broker.shard_runtime.machine import CoordinatorMarker, RecordProducer

from ..broker.groups.world import World, subscription


class OffsetStory:
    """Offsets are kept for ten seconds, and looked at every second."""

    def __init__(self) -> None:
        self.world = World(
            GroupConfig(
                initial_rebalance_delay_ms=0,
                offset_metadata_max_bytes=4,
                offsets_retention_ms=10_000,
                offsets_retention_check_interval_ms=1_000,
            )
        )
        self.members: dict[str, str] = {}
        self.events: list[str] = []

    def play(self, line: str) -> str:
        """Carry out one line and tell what happened, in words."""
        command, *words = line.split()
        names = [word for word in words if "=" not in word or ":" in word]
        options = dict(word.split("=", 1) for word in words if word not in names)
        before, self.events = self.committed(), []
        self.world.tick(int(options.pop("at", self.world.now_ms)) - self.world.now_ms)
        action: Callable[..., None] = getattr(self, f"do_{command}")
        action(*names, **options)
        after = self.committed()
        for group_id in sorted(before.keys() | after.keys()):
            if before.get(group_id) != after.get(group_id):
                self.events.append(f"{group_id} {after.get(group_id, 'is gone')}")
        return "; ".join(self.events) or "nothing"

    def committed(self) -> dict[str, str]:
        return {group_id: self.has(group_id, None) for group_id in self.world.shard.groups}

    def has(self, group_id: str, wanted: Sequence[WantedOffsets] | None) -> str:
        found = offset_requests.fetch(self.world.shard, group_id, wanted)
        rows = {(topic, n): row for topic, rows in found.topics.items() for n, row in rows.items()}
        told = [
            f"{topic}:{n}="
            + ("none" if row is None else f"{row.offset}{row.metadata}")
            + "?" * ((topic, n) in found.unstable)
            for (topic, n), row in sorted(rows.items(), key=lambda item: item[0])
        ]
        told += [f"{topic}:{n}=?" for topic, n in sorted(found.unstable - rows.keys())]
        return f"has {' '.join(told)}" if told else "has nothing"

    def tell(self, *errors: ErrorCode) -> None:
        if any(errors):
            self.events.append(", ".join(error.name.replace("_", " ") for error in errors))

    def do_tick(self) -> None:
        pass

    def do_commit(self, group_id: str, *words: str, **options: str) -> None:
        rows = []
        for word in words:
            (topic, partition), offset = word.split("=")[0].split(":"), word.split("=")[1]
            topic_id = UUID(int=int(options["of"])) if "of" in options else None
            rows.append(
                CommitRow(
                    topic, int(partition), int(offset), 0, options.get("note"), topic_id=topic_id
                )
            )
        request = CommitRequest(
            group_id,
            "",
            None,
            int(options.get("generation", -1)),
            tuple(rows),
            retention_ms=int(options.get("keep", NO_RETENTION)),
            producer=RecordProducer(int(options["in"]), 0) if "in" in options else None,
        )
        result = self.world.write(offset_requests.commit(self.world.shard, request, self.world.now))
        self.tell(result.error, *result.rows)  # type: ignore[union-attr]

    def do_end(self, producer_id: str, *, is_commit: bool = True) -> None:
        marker = CoordinatorMarker(RecordProducer(int(producer_id), 0), is_commit, 0)
        self.world.write(offset_requests.end_transaction(marker))

    def do_abort(self, producer_id: str) -> None:
        self.do_end(producer_id, is_commit=False)

    def do_join(self, group_id: str, *, topics: str) -> None:
        protocols = (MemberProtocol("range", subscription(*topics.split(","))),)
        joined = self.world.joined(group_id=group_id, protocols=protocols)
        self.members[group_id] = joined.member_id

    def do_leave(self, group_id: str) -> None:
        leaving = [LeavingMember(self.members.pop(group_id), None)]
        self.world.write(self.world.shard.leave(group_id, leaving, self.world.now))

    def do_ask(self, group_id: str, *words: str, of: str = "") -> None:
        topic_id = UUID(int=int(of)) if of else None
        pairs = [word.split(":") for word in words]
        wanted = [
            WantedOffsets(topic, [int(n) for name, n in pairs if name == topic], topic_id)
            for topic in dict.fromkeys(name for name, _ in pairs)
        ]
        self.events.append(self.has(group_id, wanted))

    def do_remove(self, group_id: str, *words: str) -> None:
        rows = [(word.split(":")[0], int(word.split(":")[1])) for word in words]
        result = self.world.write(offset_requests.delete_offsets(self.world.shard, group_id, rows))
        self.tell(result.error, *result.rows)  # type: ignore[union-attr]

    def do_delete(self, group_id: str) -> None:
        error = self.world.write(offset_requests.delete_group(self.world.shard, group_id))
        self.tell(error)

    def do_forget(self, topic: str, *, of: str = "") -> None:
        topic_id = UUID(int=int(of)) if of else None
        self.world.write(offset_requests.forget_topic(self.world.shard, topic, topic_id))

    def do_restart(self) -> None:
        self.world.shard.on_unloaded()
        self.world.load()
