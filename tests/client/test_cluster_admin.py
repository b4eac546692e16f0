"""What `ClusterAdmin` makes of offline partitions and finished reassignments."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import pytest
from kio.schema.errors import ErrorCode

from flowlog.client.cluster_admin import (
    DESCRIBE_CLUSTER,
    DESCRIBE_PARTITIONS,
    METADATA,
    ClusterAdmin,
)
from flowlog.client.errors import TIMED_OUT, ClientError
from flowlog.client.settings import ClientSettings

Nodes = tuple[int, ...] | None


class ScriptedAdmin(ClusterAdmin):
    """Broker 2 is up, broker 3 is away, and both partitions of topic t are offline."""

    def __init__(self, eligible: Nodes, last_known: Nodes, *, is_old: bool = False) -> None:
        super().__init__(ClientSettings("host:1"))
        self._replicas = {"eligible_leader_replicas": eligible, "last_known_elr": last_known}
        self._is_old = is_old

    def _call(self, api_key: int, versions: Any, request: Any) -> Any:
        if api_key == DESCRIBE_CLUSTER:
            brokers = [
                SimpleNamespace(broker_id=n, host="host", port=n, rack=None, is_fenced=n == 3)
                for n in (2, 3)
            ]
            return SimpleNamespace(error_code=0, error_message=None, cluster_id="", brokers=brokers)
        if api_key == METADATA:
            offline = {"leader_id": -1, "replica_nodes": (1, 2, 3), "isr_nodes": ()}
            rows = [SimpleNamespace(partition_index=index, **offline) for index in (0, 1)]
            return SimpleNamespace(topics=[SimpleNamespace(name="t", partitions=rows)])
        if api_key != DESCRIBE_PARTITIONS:
            raise ClientError("no controller", code=TIMED_OUT)
        if self._is_old:
            raise ClientError("unknown request", code="UNSUPPORTED_VERSION")
        is_last_page = request.cursor is not None
        row = SimpleNamespace(partition_index=int(is_last_page), **self._replicas)
        return SimpleNamespace(
            topics=[SimpleNamespace(name="t", partitions=[row])],
            next_cursor=None
            if is_last_page
            else SimpleNamespace(topic_name="t", partition_index=1),
        )


def details(admin: ClusterAdmin) -> dict[str, str]:
    return {problem.subject: problem.detail for problem in admin.describe().problems(0)}


@pytest.mark.parametrize(
    ("eligible", "last_known"),
    [
        pytest.param((3,), (2,), id="it is eligible"),
        pytest.param((), (1, 2, 3), id="all have crashed, and broker 1 is unregistered"),
    ],
)
def test_health_names_the_broker_that_an_election_waits_for(
    eligible: Nodes, last_known: Nodes
) -> None:
    found = details(ScriptedAdmin(eligible, last_known))
    assert found["t-0"] == found["t-1"] == "no leader; replicas on 1, 2, 3; waiting for 3"
    assert found["broker 3"] == (
        "at host:3; it may have the only copy of records in offline partitions. "
        "Start it, or give up those records: flowlog cluster unregister 3"
    )


@pytest.mark.parametrize(
    "admin",
    [
        pytest.param(ScriptedAdmin((3,), (3,)), id="no running replica could lead"),
        pytest.param(ScriptedAdmin(None, None), id="eligible replicas are not tracked"),
        pytest.param(ScriptedAdmin((3,), (2,), is_old=True), id="the broker is too old to ask"),
    ],
)
def test_unregistering_is_not_suggested_unless_it_is_known_to_help(admin: ClusterAdmin) -> None:
    found = details(admin)
    assert (found["broker 3"], found["t-0"]) == ("at host:3", "no leader; replicas on 1, 2, 3")


def test_cancelling_a_reassignment_that_has_just_finished_is_no_error() -> None:
    error_code = ErrorCode.no_reassignment_in_progress
    row = SimpleNamespace(partition_index=0, error_code=error_code, error_message=None)
    topic = SimpleNamespace(name="t", partitions=[row])
    response = SimpleNamespace(error_code=0, error_message=None, responses=[topic])
    admin = ClusterAdmin(ClientSettings("host:1"))
    with patch.object(admin, "_call", return_value=response):
        admin.reassign({("t", 0): None})
        row.error_code = ErrorCode.invalid_replica_assignment
        with pytest.raises(ClientError, match="move t-0"):
            admin.reassign({("t", 0): None})
