"""`VoterChanges`: adds and removes voters of the metadata quorum while the cluster is serving.

The leader validates a change (`RaftMachine`) and writes the new voter set. Each voter also keeps
its own address in that set up to date. Source: KIP-853; AddVoterHandler, UpdateVoterHandler in
apache/kafka, raft.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from dataclasses import replace
from typing import Any, Final
from uuid import UUID

import anyio
from kio.schema.errors import ErrorCode

from flowlog.base.clock import Clock
from flowlog.base.logs import RARELY
from flowlog.broker.controller.control_records import KRAFT_VERSION_MAX, Voter, VoterEndpoint
from flowlog.broker.peers import Address, PeerError, Peers
from flowlog.broker.raft.machine import Key
from flowlog.broker.raft.quorum import Quorum
from flowlog.broker.raft.requests import VOTE
from flowlog.errors import KafkaError, StorageError
from flowlog.wire import messages

from .active_controller import ActiveController

API_VERSIONS = 18
UPDATE_RAFT_VOTER = 82
ANSWER_S: Final = 2.0
POLL_INTERVAL_S: Final = 0.5

logger = logging.getLogger(__name__)


class VoterChanges:
    """The part of a node that changes the voter set of the metadata quorum.

    `add`, `remove` and `update` are for the leader; they return once the change is committed.
    """

    def __init__(self, quorum: Quorum, clock: Clock) -> None:
        self._quorum = quorum
        self._clock = clock
        self._peers = Peers(f"broker-{quorum.node_id}-voters", quorum.dialer)
        self._leader = ActiveController(quorum, "update-voter")

    def close(self) -> None:
        self._peers.close()
        self._leader.close()

    async def add(self, voter: Voter) -> None:
        """Promote an observer to a voter.

        Raises:
            KafkaError: it is not caught up, or no voter can be added now; or as `write_voters`.
            StorageError: as `write_voters`.
        """
        key = Key(voter.node_id, voter.directory_id)
        self._quorum.machine.with_voter(key, self._clock.monotonic_ms())
        await self._check_reachable(voter)
        keys = self._quorum.machine.with_voter(key, self._clock.monotonic_ms())
        await self._quorum.write_voters([*self._known(keys[:-1]), voter])

    async def remove(self, key: Key) -> None:
        """Remove a voter; a removed leader leads until that is committed. Raises as `add`."""
        keys = self._quorum.machine.without_voter(key, self._clock.monotonic_ms())
        # A voter that died a moment ago still counts as online.
        silent = [voter_key for voter_key in keys if await self._is_silent(voter_key.node_id)]
        if 2 * len(silent) >= len(keys):
            message = f"too few voters would be online: node {silent[0].node_id} does not respond"
            raise KafkaError(ErrorCode.invalid_request, message)
        keys = self._quorum.machine.without_voter(key, self._clock.monotonic_ms())
        await self._quorum.write_voters(self._known(keys))

    async def upgrade(self) -> None:
        """Write a fixed list of voters into the log, which is `kraft.version` 1. Raises as `add`.

        A broker of Apache Kafka that was not given the list finds the controller by that record only.
        """
        if not self._quorum.voters:
            keys = self._quorum.machine.same_voters(self._clock.monotonic_ms())
            await self._quorum.write_voters(self._known(keys))

    async def update(self, voter: Voter) -> None:
        """Record a voter's new address. Raises as `add`."""
        if not self._quorum.voters and await self._is_silent(voter.node_id):
            await self._check_reachable(voter)
            await self.upgrade()  # A fixed list cannot change.
        voters = self._quorum.voters
        places = {
            Key(listed.node_id, listed.directory_id): place for place, listed in enumerate(voters)
        }
        place = places.get(Key(voter.node_id, voter.directory_id))
        if place is None:
            raise KafkaError(ErrorCode.voter_not_found)
        if not self._quorum.machine.may_change_voters:
            raise KafkaError(ErrorCode.request_timed_out)
        if voters[place] != voter:
            await self._quorum.write_voters([*voters[:place], voter, *voters[place + 1 :]])

    def _known(self, keys: Iterable[Key]) -> list[Voter]:
        """The recorded `Voter` for each key; built from the address for a static voter."""
        written = {voter.node_id: voter for voter in self._quorum.voters}
        addresses = self._quorum.addresses
        return [
            written.get(key.node_id) or self._voter(key, addresses[key.node_id]) for key in keys
        ]

    async def _is_silent(self, node_id: int) -> bool:
        """Whether nothing responds at a voter's listed address."""
        try:
            if listed := self._quorum.addresses.get(node_id):
                await self._check_reachable(self._voter(Key(node_id), listed))
        except KafkaError:
            return True
        return False

    async def _check_reachable(self, voter: Voter) -> None:
        """Check that the voter is reachable; otherwise it could neither vote nor be elected."""
        address = self._quorum.pick(voter.endpoints)
        if address is None:
            raise KafkaError(ErrorCode.invalid_request, "the node's listener address is required")
        request = messages.api_versions.ApiVersionsRequest()
        try:
            served = await self._peers.at(address).call(
                API_VERSIONS, 0, request, timeout_s=ANSWER_S
            )
        except PeerError as error:
            message = f"node {voter.node_id} cannot be reached: {error}"
            raise KafkaError(ErrorCode.request_timed_out, message) from error
        if not any(api.api_key == VOTE for api in served.api_keys):
            message = f"{address} is no controller listener of node {voter.node_id}"
            raise KafkaError(ErrorCode.invalid_request, message)

    # As one of the voters

    async def run(self) -> None:
        """Keep this node's address in the voter set up to date."""
        quorum = self._quorum
        address = self._quorum.own_address
        has_moved = address != quorum.addresses.get(quorum.node_id)  # Or it has two names.
        while True:
            await anyio.sleep(POLL_INTERVAL_S)
            has_moved = has_moved and not quorum.voters and await self._is_silent(quorum.node_id)
            voter = (
                self._voter(quorum.me, address)
                if has_moved and address
                else self._corrected_entry()
            )
            if voter is None:
                continue
            try:
                if quorum.is_active:
                    await self.update(voter)
                else:
                    await self._send_to_leader(voter)
            except (KafkaError, StorageError) as error:
                logger.info(
                    "the voter set has an old address for this node: %s", error, extra=RARELY
                )

    def _corrected_entry(self) -> Voter | None:
        """This node's corrected entry, if the voter set has another address for it."""
        endpoints = self._quorum.endpoints
        for voter in self._quorum.voters:
            if Key(voter.node_id, voter.directory_id) == self._quorum.me and endpoints:
                right = replace(voter, endpoints=endpoints)
                return None if right == voter else right
        return None

    async def _send_to_leader(self, voter: Voter) -> None:
        m = messages.update_raft_voter.request
        request = m.UpdateRaftVoterRequest(
            cluster_id=self._quorum.cluster_id,
            current_leader_epoch=self._quorum.leader_epoch,
            voter_id=voter.node_id,
            voter_directory_id=voter.directory_id,
            listeners=tuple(
                m.Listener(name=name, host=host, port=port) for name, host, port in voter.endpoints
            ),
            k_raft_version_feature=m.KRaftVersionFeature(
                min_supported_version=0, max_supported_version=KRAFT_VERSION_MAX
            ),
        )
        response: Any = await self._leader.call(UPDATE_RAFT_VOTER, 0, request, timeout_s=ANSWER_S)
        if response.error_code:
            raise KafkaError(ErrorCode(response.error_code))

    def _voter(self, key: Key, address: Address) -> Voter:
        endpoint = VoterEndpoint(self._quorum.listener_name, *address)
        return Voter(key.node_id, key.directory_id or UUID(int=0), (endpoint,))
