"""Who may commit, fetch offsets, heartbeat and leave in a group with members of both protocols."""

from __future__ import annotations

from typing import Any

import pytest
from kio.schema.errors import ErrorCode

from flowlog.broker.groups.requests import CommitRequest, CommitRow, LeavingMember
from flowlog.broker.shard_runtime.machine import RecordProducer
from tests.broker.groups.world import GROUP, World
from tests.transcripts.mixed_group_story import MixedGroupStory

IN_TRANSACTION = {"producer": RecordProducer(7, 0)}
OLD_VERSION = {"supports_group_not_found": False}


@pytest.fixture
def world() -> World:
    """`new` is in epoch 2; `old` is a static classic member in epoch 3."""
    story = MixedGroupStory()
    for line in "join new", "classic-join old as=i1", "classic-sync old":
        story.play(line)
    return story.world


@pytest.mark.parametrize(
    ("member", "epoch", "fields", "error"),
    [
        ("", -1, {}, "unknown_member_id"),
        ("", -1, IN_TRANSACTION, "none"),
        ("", 0, IN_TRANSACTION, "unknown_member_id"),
        ("new", -1, IN_TRANSACTION, "stale_member_epoch"),
        ("new", 2, OLD_VERSION, "unsupported_version"),
        ("new", 2, OLD_VERSION | IN_TRANSACTION, "none"),
        ("old", 3, OLD_VERSION, "none"),
    ],
)
def test_who_may_commit(
    world: World, member: str, epoch: int, fields: dict[str, Any], error: str
) -> None:
    commit = CommitRequest(GROUP, member, None, epoch, (CommitRow("t", 0, 5),), **fields)
    assert world.shard.groups[GROUP].commit_error(commit).name == error


@pytest.mark.parametrize(
    ("member", "epoch", "error"),
    [
        (None, -1, "none"),
        (None, 0, "unknown_member_id"),
        ("new", 2, "none"),
        ("new", -1, "stale_member_epoch"),
        ("old", 2, "illegal_generation"),
    ],
)
def test_who_may_fetch_offsets(world: World, member: str | None, epoch: int, error: str) -> None:
    assert world.shard.groups[GROUP].fetch_error(member, epoch).name == error


@pytest.mark.parametrize(
    ("member", "instance", "error"),
    [
        ("new", None, "unknown_member_id"),
        ("other", None, "unknown_member_id"),
        ("old", "i2", "unknown_member_id"),
        ("other", "i1", "fenced_instance_id"),
    ],
)
def test_classic_requests_need_a_classic_member(
    world: World, member: str, instance: str | None, error: str
) -> None:
    assert world.heartbeat(member, 3, instance).name == error
    assert world.leave(LeavingMember(member, instance)).members[0].error.name == error


def test_an_operator_removes_a_static_member_by_its_instance_id(world: World) -> None:
    assert world.heartbeat("old", 2, "i1") is ErrorCode.illegal_generation
    assert world.leave(LeavingMember("", "i1")).members[0].error is ErrorCode.none
    assert world.heartbeat("old", 3) is ErrorCode.unknown_member_id


def test_a_regex_is_forgotten_with_its_last_subscriber() -> None:
    story = MixedGroupStory()
    for line, regexes in (
        ("join a regex=t", "t"),
        ("join b regex=u", "tu"),
        ("heartbeat b regex=t", "t"),
    ):
        story.play(line)
        group: Any = story.world.shard.groups[GROUP]
        assert set(group.state.regexes) == set(regexes) >= set(group.matching_topics)
