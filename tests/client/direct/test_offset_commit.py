"""How a large commit is split into requests."""

from itertools import chain

import pytest

from flowlog.client.direct.offset_commit import OffsetEntry, split_commit


@pytest.mark.parametrize(
    ("task_count", "topic_count", "lengths"),
    [
        pytest.param(0, 0, [], id="nothing"),
        pytest.param(3, 32, [96], id="a small commit stays whole"),
        pytest.param(7, 32, [96, 96, 32], id="a task's offsets stay together"),
        pytest.param(1, 200, [116, 84], id="unless they are too large by themselves"),
    ],
)
def test_a_commit_is_split_between_its_tasks(task_count, topic_count, lengths):
    offsets = [
        OffsetEntry(f"t{topic:03}", partition, 1, "x" * 4000)
        for partition in range(task_count)
        for topic in range(topic_count)
    ]
    requests = split_commit(offsets)
    assert [len(entries) for entries in requests] == lengths
    assert list(chain(*requests)) == offsets
