"""The names under which clients look for the coordinator of a share partition's state."""

from __future__ import annotations

from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flowlog.broker.share_partitions.persister import SharePartitionKey
from flowlog.broker.share_partitions.state.coordinator import coordinator_key, is_coordinator_key

TOPIC = "AAAAAAAAAAAAAAAAAAAABw"


@given(
    st.text(min_size=1).filter(str.strip), st.uuids().filter(lambda one: one.int), st.integers(0)
)
def test_every_share_partition_has_one(group_id: str, topic_id: UUID, partition: int) -> None:
    assert is_coordinator_key(coordinator_key(SharePartitionKey(group_id, topic_id, partition)))


def test_it_is_written_as_kafka_writes_it() -> None:
    assert coordinator_key(SharePartitionKey("a:b", UUID(int=7), 3)) == f"a:b:{TOPIC}:3"


@pytest.mark.parametrize(
    "text", ["", "g", f"g:{TOPIC}", f" :{TOPIC}:0", f"g:{TOPIC}:-1", f"g:{TOPIC}:x", "g:topic:0"]
)
def test_other_names_are_none(text: str) -> None:
    assert not is_coordinator_key(text)


def test_a_group_id_may_contain_colons() -> None:
    assert is_coordinator_key(f"a:b:c:{'A' * 22}:0")
