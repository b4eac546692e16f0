"""A partition whose brokers stop, crash and come back, against what its replicas would really have."""

from __future__ import annotations

from contextlib import suppress
from uuid import UUID

import pytest
from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)
from msgspec import structs

from flowlog.broker.controller.brokers import Heartbeat, decide_heartbeat, fence
from flowlog.broker.controller.image import (
    ELR_VERSION,
    NO_LEADER,
    MetadataImage,
    PartitionImage,
    newest_levels,
)
from flowlog.broker.controller.leadership import (
    RECOVERING,
    IsrRequest,
    can_lead,
    decide_isr,
    headless,
    lead_with_longest,
    prefer_first_replicas,
)
from flowlog.broker.controller.reassignment import decide_election, decide_reassignment
from flowlog.broker.controller.records import (
    ConfigRecord,
    FeatureLevelRecord,
    MetadataRecord,
    PartitionChangeRecord,
    PartitionRecord,
    TopicRecord,
)
from flowlog.errors import KafkaError

from .test_leadership import TOPIC, come_up, wish

NODES = (1, 2, 3, 4)
nodes = st.sampled_from(NODES)
some_nodes = st.lists(nodes, min_size=1, max_size=3, unique=True)


class Elections(RuleBasedStateMachine):
    """Whoever leads has every committed record, as long as anybody has that may lead.

    `complete` are the replicas that have all of them, and `last_complete` those that had before they
    crashed. Whenever enough are in sync another record is committed: then nobody else has all.
    """

    @initialize(
        replicas=some_nodes,
        min_isr=st.integers(1, 3),
        keeps_elr=st.sampled_from([True, True, False]),
    )
    def begin(self, replicas: list[int], min_isr: int, keeps_elr: bool) -> None:
        self.image = MetadataImage()
        self.min_isr, self.keeps_elr = min_isr, keeps_elr
        self.apply([*newest_levels(), FeatureLevelRecord(ELR_VERSION, int(keeps_elr))])
        for node in NODES:
            come_up(self.image, wish(node))
        self.apply(
            [
                TopicRecord("t", TOPIC),
                ConfigRecord(4, "", "min.insync.replicas", str(min_isr)),
                PartitionRecord(
                    partition_id=0,
                    topic_id=TOPIC,
                    replicas=tuple(replicas),
                    isr=tuple(replicas),
                    leader=replicas[0],
                    leader_epoch=0,
                    directories=tuple(self.image.brokers[n].new_directory for n in replicas),
                ),
            ]
        )
        self.complete = self.last_complete = set(replicas)

    @property
    def partition(self) -> PartitionImage:
        return self.image.topics["t"].partitions[0]

    def apply(self, records: list[MetadataRecord]) -> None:
        """Each change of the partition is the smallest that says it."""
        for record in records:
            if isinstance(record, PartitionChangeRecord):
                now = self.partition
                names = {
                    "eligible_leader_replicas": "elr",
                    "leader_recovery_state": "recovery_state",
                }
                for field in structs.fields(record)[2:]:
                    value = getattr(record, field.name)
                    if value is not None and field.name != "leader":
                        assert value != getattr(now, names.get(field.name, field.name)), record
            self.image.apply(record)

    # What can happen

    @rule(node=nodes)
    def falls_silent(self, node: int) -> None:
        """The controller fences it; what it has on its disk stays."""
        if not self.image.brokers[node].is_fenced:
            self.apply(list(fence(self.image, node)))

    @rule(node=nodes)
    def stops(self, node: int) -> None:
        for _ in range(2):
            beat = Heartbeat(node, self.image.brokers[node].epoch, 1 << 40, wants_shutdown=True)
            records, answer = decide_heartbeat(self.image, beat)
            self.apply(records)
        assert answer.may_shut_down, "it leads nothing any more"

    @rule(node=nodes)
    def comes_back(self, node: int) -> None:
        """It has ended well, and lost nothing."""
        before = self.image.brokers[node]
        if before.is_fenced:
            come_up(self.image, wish(node, previous_epoch=before.epoch))

    @rule(node=nodes)
    def comes_back_from_a_crash(self, node: int) -> None:
        """It may have lost any of its records."""
        self.complete = self.complete - {node}
        come_up(self.image, wish(node))

    @precondition(lambda self: self.partition.leader != NO_LEADER)
    @rule(others=some_nodes)
    def the_isr_changes(self, others: list[int]) -> None:
        now = self.partition
        isr = dict.fromkeys(
            (now.leader, *(n for n in others if n in now.replicas and can_lead(self.image, n)))
        )
        request = IsrRequest(
            now.leader, now.leader_epoch, now.partition_epoch, tuple((node, -1) for node in isr)
        )
        record = decide_isr(self.image, TOPIC, 0, request)
        if record is None:
            assert set(now.isr) == set(isr)
            return
        assert isinstance(record, PartitionChangeRecord), record
        self.apply([record])
        assert set(self.partition.isr) == isr.keys() & set(self.partition.replicas)
        assert self.partition.recovery_state != RECOVERING, "the leader has recovered"
        if now.leader in self.complete:  # Who is in sync has all that the leader has.
            self.complete |= isr.keys() & set(self.partition.replicas)

    @rule(replicas=st.none() | some_nodes)
    def is_moved(self, replicas: list[int] | None) -> None:
        with suppress(KafkaError):
            was_led = self.partition.leader != NO_LEADER
            record = decide_reassignment(self.image, "t", 0, replicas)
            self.apply([record] if record is not None else [])
            assert not was_led or self.partition.leader != NO_LEADER
            staying = set(self.partition.replicas) - set(self.partition.removing_replicas)
            assert replicas is None or staying == set(replicas)

    @rule()
    def is_balanced(self) -> None:
        before = self.partition
        self.apply(list(prefer_first_replicas(self.image)))
        first = before.replicas[0]
        if before.leader != NO_LEADER and first in before.isr and can_lead(self.image, first):
            assert self.partition.leader == first

    @rule()
    def the_first_is_elected(self) -> None:
        with suppress(KafkaError):
            self.apply([decide_election(self.image, "t", 0, is_unclean=False)])
            assert self.partition.leader == self.partition.replicas[0]

    @rule()
    def anybody_is_elected(self) -> None:
        """Somebody asked for it, and gives up what the leader lacks."""
        with suppress(KafkaError):
            self.apply([decide_election(self.image, "t", 0, is_unclean=True)])
            assert can_lead(self.image, self.partition.leader)
            self.complete = {self.partition.leader}

    @precondition(lambda self: headless(self.image))
    @rule()
    def the_longest_log_leads(self) -> None:
        assert not self.complete, "somebody has all records"
        ends = {node: (0, node) for node in self.partition.replicas}
        record = lead_with_longest(self.image, TOPIC, 0, ends)
        if record is not None:
            self.apply([record])
            assert self.partition.recovery_state == RECOVERING

    # What must hold

    @invariant()
    def whoever_leads_has_every_committed_record(self) -> None:
        now = self.partition
        self.complete &= set(now.replicas)
        if now.leader == NO_LEADER:
            return
        if self.keeps_elr:
            assert now.leader in (self.complete or self.last_complete)
        if not self.complete:  # They are gone, and the leader's log is what there is.
            self.complete = {now.leader}
        self.last_complete = self.last_complete | {now.leader}
        if len(now.isr) >= min(self.min_isr, len(now.replicas)):
            self.complete = self.last_complete = set(now.isr)

    @invariant()
    def the_partition_is_led_if_it_can_be(self) -> None:
        now = self.partition
        if now.leader != NO_LEADER:
            assert now.leader in now.isr
            assert can_lead(self.image, now.leader)
            return
        assert not any(can_lead(self.image, node) for node in (*now.isr, *now.elr))
        hopes = now.last_known_elr
        if not (now.isr or now.elr) and len(hopes) == 1 and hopes[0] in now.replicas:
            assert not can_lead(self.image, hopes[0])

    @invariant()
    def its_lists_of_replicas_fit(self) -> None:
        now = self.partition
        replicas = set(now.replicas)
        for listed in (now.replicas, now.isr, now.elr, now.last_known_elr):
            assert len(set(listed)) == len(listed)
        assert set(now.isr) | set(now.elr) <= replicas
        assert not set(now.isr) & set(now.elr)
        assert set(now.adding_replicas) | set(now.removing_replicas) <= replicas
        assert now.directories == tuple(UUID(int=(1 << 70) + node) for node in now.replicas)
        is_enough = len(now.isr) >= min(self.min_isr, len(replicas))
        if is_enough:
            assert now.elr == (), "there are enough in sync"
            assert now.last_known_elr == () or now.leader == NO_LEADER
        if not self.keeps_elr:
            assert now.isr, "the last one stays"
            assert now.elr == now.last_known_elr == ()


@pytest.mark.thorough
def test_elections_lose_no_committed_record() -> None:
    quick = settings(
        max_examples=60,
        stateful_step_count=25,
        deadline=None,
        suppress_health_check=list(HealthCheck),
    )
    run_state_machine_as_test(Elections, settings=quick)
