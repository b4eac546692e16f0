"""The file `quorum-state`, in both of Kafka's layouts."""

from __future__ import annotations

import json
from uuid import UUID

import pytest

from flowlog.broker.raft.machine import Key, State
from flowlog.broker.raft.quorum_state import StateFile, decode_state, encode_state
from flowlog.broker.storage.files.file_system import read_file, write_file
from flowlog.broker.storage.files.names import COMMITTED_OFFSET
from tests.fakes.files import MemoryFiles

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


def test_a_torn_committed_offset_counts_as_none() -> None:
    files, path = MemoryFiles(), f"/log/{COMMITTED_OFFSET}"
    files.make_dirs("/log")
    states = StateFile(files, "/log")
    assert states.read_committed() == 0
    states.note_committed(99)
    before = read_file(files, path)
    states.note_committed(100)
    assert states.read_committed() == 100
    after = read_file(files, path)
    for cut in range(len(after)):
        for torn in after[:cut], after[:cut] + before[cut:]:
            write_file(files, path, torn)
            assert states.read_committed() in (0, 99, 100)
