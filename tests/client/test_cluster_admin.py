"""What `ClusterAdmin` makes of offline partitions and finished reassignments."""

from __future__ import annotations

from contextlib import closing
from functools import partial
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock, patch
from uuid import UUID

import pytest
from kio.schema.errors import ErrorCode

from flowlog.client.admin.cluster_admin import (
    ClusterAdmin,
    ClusterState,
    Move,
    PartitionState,
    QuorumMember,
    QuorumState,
)
from flowlog.client.direct.rows import api_key_of
from flowlog.client.errors import TIMED_OUT, ClientError, refusal
from flowlog.client.settings import Address, ClientSettings
from flowlog.wire import messages

METADATA, ALTER_CONFIGS, REASSIGN, DESCRIBE_CLUSTER, DESCRIBE_PARTITIONS = 3, 44, 45, 60, 75
Nodes = tuple[int, ...] | None


class ScriptedAdmin(ClusterAdmin):
    """Broker 2 is up, broker 3 is away, and both partitions of topic t are offline."""

    def __init__(self, eligible: Nodes, last_known: Nodes, *, is_old: bool = False) -> None:
        super().__init__(ClientSettings("host:1"))
        self._replicas = {"eligible_leader_replicas": eligible, "last_known_elr": last_known}
        self._is_old = is_old
        self._wire = SimpleNamespace(call=self._call, has_connected=True)
        self._ask = partial(self._call, None)

    def _call(self, _target: Any, request: Any, *_: Any) -> Any:
        api_key = api_key_of(request)
        if api_key == DESCRIBE_CLUSTER:
            brokers = [
                SimpleNamespace(broker_id=n, host="host", port=n, rack=None, is_fenced=n == 3)
                for n in (2, 3)
            ]
            return messages.describe_cluster.DescribeClusterResponse(brokers=brokers)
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
    assert found["broker 3"] == "at host:3"
    assert found["t-0"].startswith("no leader; replicas on 1, 2, 3; start 1, 3. If")


def test_cancelling_a_reassignment_that_has_just_finished_is_no_error(server) -> None:
    kinds = messages.alter_partition_reassignments
    row = kinds.ReassignablePartitionResponse(error_code=ErrorCode.no_reassignment_in_progress)
    topic = kinds.ReassignableTopicResponse(name="t", partitions=[row])
    server.served[REASSIGN] = 0
    server.handlers[REASSIGN] = lambda _: kinds.AlterPartitionReassignmentsResponse(
        responses=[topic]
    )
    admin = ClusterAdmin(server.settings())
    admin.reassign({("t", 0): None})
    row.error_code = ErrorCode.invalid_replica_assignment
    with pytest.raises(ClientError, match=r"move partitions \(t-0\)"):
        admin.reassign({("t", 0): None})


def test_health_says_how_a_partition_with_one_replica_comes_back() -> None:
    partition = PartitionState("t", 0, None, (3, 4), ())
    state = ClusterState("", None, (), (partition,), (Move("t", 0, (4,), (3,)),))
    assert "start 3. If a disk is lost" in state.problems(0)[-1].detail


def test_a_setting_goes_to_the_controller_if_a_broker_does_not_forward_it(new_server) -> None:
    nodes, kinds = {node: new_server() for node in (1, 2, 3)}, messages.incremental_alter_configs
    for node, server in nodes.items():
        row = kinds.AlterConfigsResourceResponse(
            error_code=ErrorCode.none if node == 3 else ErrorCode.not_controller
        )
        server.nodes, server.controller_id, server.served[ALTER_CONFIGS] = nodes, 3, 1
        server.handlers[ALTER_CONFIGS] = Mock(
            return_value=kinds.IncrementalAlterConfigsResponse(responses=[row])
        )
    ClusterAdmin(nodes[1].settings()).set_for_all_brokers("min.insync.replicas", "2")
    assert [server.handlers[ALTER_CONFIGS].call_count for server in nodes.values()] == [1, 0, 1]


def quorum_with(*, is_voter: bool | None) -> QuorumState:
    """Node 4 as a voter, as an observer, or not at all."""
    members = () if is_voter is None else (QuorumMember(4, is_voter, 0, 0, 0, None),)
    return QuorumState(1, 1, 0, members)


def test_a_voter_is_added_once_though_controllers_change() -> None:
    """The first does not know the node yet. The second writes the change, but is deposed."""
    admin = ClusterAdmin(ClientSettings("host:1"))
    views = [quorum_with(is_voter=one) for one in (None, False, True)]
    deposed = refusal(ErrorCode.not_controller, "add a voter")
    with (
        patch.object(admin, "quorum", side_effect=views),
        patch.object(admin, "add_voter", side_effect=deposed) as add_voter,
    ):
        admin.set_voter(4, Address("host", 4))
    add_voter.assert_called_once()


def test_a_new_folder_is_added_once_the_controller_knows_its_id() -> None:
    """A node with an empty folder fetches without that id until it has caught up."""
    admin, folder = ClusterAdmin(ClientSettings("host:1", timeout_s=1)), UUID(int=7)
    views = [QuorumState(1, 1, 0, (QuorumMember(4, False, 0, 0, 0, to),)) for to in (None, folder)]
    asked = []

    def attempt(_brokers, _target, request, _versions, check):
        def poll():
            asked.append(request.voter_directory_id)
            code = ErrorCode.none if asked[-1] == folder else ErrorCode.request_timed_out
            response = messages.add_raft_voter.response.AddRaftVoterResponse(error_code=code)
            check(response)
            return response

        return SimpleNamespace(poll=poll, pending=True, is_sent=True)

    with (
        closing(admin),
        patch.object(admin, "quorum", side_effect=views),
        patch.object(admin._wire, "_attempt", attempt),
    ):
        admin.set_voter(4, Address("host", 4))
    assert asked == [None, folder]


def test_a_node_that_never_fetches_is_reported() -> None:
    admin = ClusterAdmin(ClientSettings("host:1", timeout_s=0.01))
    with (
        patch.object(admin, "quorum", return_value=quorum_with(is_voter=None)),
        pytest.raises(ClientError, match="node 4 is not fetching"),
    ):
        admin.set_voter(4, Address("host", 4))
