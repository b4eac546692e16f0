"""The file `quorum-state`, in both of Kafka's layouts."""

from __future__ import annotations

import json
from uuid import UUID

import pytest

from flowlog.broker.raft.machine import Key, State
from flowlog.broker.raft.quorum_state import decode_state, encode_state

STATIC = {"clusterId": "", "appliedOffset": 0, "currentVoters": [], "data_version": 0}
DYNAMIC = {"votedDirectoryId": "A" * 22, "data_version": 1}


@pytest.mark.parametrize(
    ("state", "version", "fields"),
    [
        (State(4, 3, Key(2)), 0, {**STATIC, "votedId": 2}),
        (State(4, 3, is_new=True), 0, {**STATIC, "votedId": -1, "isNew": True}),
        (State(4, 3), 1, {**DYNAMIC, "votedId": -1}),
        (State(4, 3, Key(2)), 1, {**DYNAMIC, "votedId": 2}),
        (
            State(4, 3, Key(2, UUID(int=1))),
            1,
            {**DYNAMIC, "votedId": 2, "votedDirectoryId": "A" * 21 + "Q"},
        ),
    ],
)
def test_the_state_is_read_as_it_was_written(
    state: State, version: int, fields: dict[str, object]
) -> None:
    encoded = encode_state(state, version)
    assert json.loads(encoded) == {"leaderEpoch": 4, "leaderId": 3, **fields}
    assert decode_state(encoded) == state
