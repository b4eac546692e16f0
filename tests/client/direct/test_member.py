"""A member in the consumer protocol, against a coordinator whose responses the tests decide."""

from __future__ import annotations

from contextlib import closing
from uuid import uuid4

import pytest
from kio.schema.errors import ErrorCode

from flowlog.client.direct.groups.consumer import ConsumerMember
from flowlog.client.direct.groups.member import Assign, Lost
from flowlog.wire import messages
from tests.client.direct.scripted import DEADLINE_S, FIND_COORDINATOR, topic_row
from tests.waiting import wait_until

HEARTBEAT = 68


@pytest.mark.parametrize(
    "error",
    [ErrorCode.unknown_member_id, ErrorCode.fenced_member_epoch, ErrorCode.group_id_not_found],
    ids=lambda error: error.name,
)
def test_a_dropped_member_gives_up_its_partitions_and_joins_again(server, error):
    api, topic_id = messages.consumer_group_heartbeat, uuid4()
    changes, dropped_ids = [], set()

    def heartbeat(request):
        if request.member_id in dropped_ids:
            return api.ConsumerGroupHeartbeatResponse(error_code=error)
        row = api.response.TopicPartitions(topic_id=topic_id, partitions=[0])
        return api.ConsumerGroupHeartbeatResponse(
            member_epoch=1,
            heartbeat_interval_ms=10,
            assignment=api.Assignment(topic_partitions=[row]),
        )

    def wait_for_changes(count):
        wait_until(
            lambda: member.apply_changes(changes.append) and len(changes) >= count, what="changed"
        )

    found = messages.find_coordinator.FindCoordinatorResponse(
        node_id=1, host="127.0.0.1", port=server.port
    )
    server.topics, server.served[HEARTBEAT] = [topic_row("t", topic_id, (1, 0))], 1
    server.handlers |= {HEARTBEAT: heartbeat, FIND_COORDINATOR: lambda _: found}
    times = {"poll_interval_s": 3600, "timeout_s": DEADLINE_S}
    member = ConsumerMember(server.settings(), "g", ["t"], assignor="a", on_change=bool, **times)
    with closing(member):
        member.start()
        wait_for_changes(1)
        dropped_ids.add(member.identity.member_id)
        wait_for_changes(3)
    assert [type(change) for change in changes] == [Assign, Lost, Assign]
    assert changes[2].parts == [("t", 0)]
    assert changes[2].identity.member_id not in dropped_ids
