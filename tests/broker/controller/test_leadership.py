"""Leaders and ISRs as brokers come and go, and the life of a registration."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any
from unittest.mock import AsyncMock, Mock, patch
from uuid import UUID, uuid4

import pytest
from kio.schema.errors import ErrorCode
from msgspec import structs

from flowlog.broker.cluster.leader_search import LeaderSearch
from flowlog.broker.controller.brokers import (
    COPIED_EPOCH,
    Heartbeat,
    Registration,
    decide_heartbeat,
    decide_registration,
    decide_unregistration,
    fence,
)
from flowlog.broker.controller.image import (
    NO_LEADER,
    UNASSIGNED_DIRECTORY,
    MetadataImage,
    newest_levels,
)
from flowlog.broker.controller.leadership import (
    PREFERRED_AT_ONCE,
    IsrRequest,
    clear_elr,
    decide_directory,
    decide_isr,
    headless,
    lead_with_longest,
    prefer_first_replicas,
)
from flowlog.broker.controller.records import (
    BrokerEndpoint,
    ConfigRecord,
    FeatureLevelRecord,
    FeatureRange,
    MetadataRecord,
    PartitionChangeRecord,
    PartitionRecord,
    TopicRecord,
)
from flowlog.errors import KafkaError

TOPIC = UUID(int=1 << 70)
FEATURES = (
    FeatureRange("metadata.version", 7, 30),
    FeatureRange("transaction.version", 0, 2),
    *(
        FeatureRange(name, 0, 1)
        for name in (
            "kraft.version",
            "group.version",
            "share.version",
            "streams.version",
            "eligible.leader.replicas.version",
        )
    ),
)


def apply(image: MetadataImage, records: Iterable[MetadataRecord]) -> None:
    for record in records:
        image.apply(record)


def wish(node_id: int, **changes: object) -> Registration:
    endpoint = BrokerEndpoint("PLAINTEXT", "localhost", 9000 + node_id)
    directory = UUID(int=(1 << 70) + node_id)
    made = Registration(node_id, "c", uuid4(), (endpoint,), FEATURES, None, (directory,))
    return made._replace(**changes)  # type: ignore[arg-type]


def come_up(image: MetadataImage, registration: Registration) -> None:
    apply(image, decide_registration(image, registration, is_live=False))
    broker = image.brokers[registration.node_id]
    records, answer = decide_heartbeat(image, Heartbeat(broker.node_id, broker.epoch, image.offset))
    apply(image, records)
    assert not answer.is_fenced


def cluster(*, min_isr: int = 1, replicas: tuple[int, ...] = (1, 2, 3)) -> MetadataImage:
    image = MetadataImage()
    apply(image, newest_levels())
    for node_id in (1, 2, 3):
        come_up(image, wish(node_id))
    apply(
        image,
        [
            TopicRecord("t", TOPIC),
            PartitionRecord(
                partition_id=0,
                topic_id=TOPIC,
                replicas=replicas,
                isr=replicas,
                leader=replicas[0],
                leader_epoch=0,
            ),
            ConfigRecord(2, "t", "min.insync.replicas", str(min_isr)),
        ],
    )
    return image


def test_the_next_replica_in_sync_leads_when_the_leader_goes() -> None:
    image = cluster()
    apply(image, fence(image, 1))
    partition = image.topics["t"].partitions[0]
    assert (partition.leader, partition.isr, partition.leader_epoch) == (2, (2, 3), 1)


def test_the_last_in_sync_may_lead_again_and_nobody_else() -> None:
    image = cluster()
    for node_id in (1, 2, 3):
        apply(image, fence(image, node_id))
    partition = image.topics["t"].partitions[0]
    assert (partition.leader, partition.isr, partition.elr) == (NO_LEADER, (), (3,))
    come_up(image, wish(1))
    assert image.topics["t"].partitions[0].leader == NO_LEADER
    epoch = image.brokers[3].epoch
    come_up(image, wish(3, previous_epoch=epoch))
    partition = image.topics["t"].partitions[0]
    assert (partition.leader, partition.isr, partition.elr) == (3, (3,), ())


@pytest.mark.parametrize("copy_was", ["stopped", "running"])
def test_an_old_copy_of_the_last_in_sync_is_compared_with_the_others(copy_was: str) -> None:
    image = cluster()
    epoch = image.brokers[3].epoch if copy_was == "stopped" else COPIED_EPOCH
    for node_id in (1, 2):
        apply(image, fence(image, node_id))
    come_up(image, wish(3))
    assert image.topics["t"].partitions[0].leader == 3
    come_up(image, wish(3, previous_epoch=epoch))
    partition = image.topics["t"].partitions[0]
    assert (partition.leader, set(partition.last_known_elr)) == (NO_LEADER, {1, 2, 3})


def everybody_crashes(image: MetadataImage) -> None:
    """They come back one by one, and each may have lost the end of its log."""
    for node_id in (1, 2, 3):
        come_up(image, wish(node_id))


def test_after_a_crash_of_all_the_longest_log_leads() -> None:
    image = cluster(min_isr=2)
    everybody_crashes(image)
    partition = image.topics["t"].partitions[0]
    assert (partition.leader, partition.isr, partition.last_known_elr) == (NO_LEADER, (), (2, 3))
    assert lead_with_longest(image, TOPIC, 0, {3: (0, 70)}) is None
    record = lead_with_longest(image, TOPIC, 0, {3: (0, 70), 2: (0, 90)})
    assert record is not None
    apply(image, [record])
    partition = image.topics["t"].partitions[0]
    assert (partition.leader, partition.isr, partition.last_known_elr) == (2, (2,), (3,))
    assert headless(image) == []


def test_a_newer_epoch_counts_more_than_a_longer_log() -> None:
    image = cluster(min_isr=2)
    everybody_crashes(image)
    record = lead_with_longest(image, TOPIC, 0, {3: (1, 70), 2: (0, 90)})
    assert record is not None
    assert record.leader == 3


@pytest.mark.anyio
@pytest.mark.parametrize("consent", ["unregister", "unclean"])
async def test_an_offline_candidate_is_waited_for_until_the_operator_gives_it_up(
    consent: str, caplog: pytest.LogCaptureFixture
) -> None:
    image = cluster(min_isr=2)
    everybody_crashes(image)
    apply(image, list(fence(image, 3)))
    assert lead_with_longest(image, TOPIC, 0, {2: (0, 90)}) is None
    await LeaderSearch(1, Mock(image=image), lambda _: None).elect_leaders()
    assert "flowlog cluster unregister 3" in caplog.text
    if consent == "unregister":
        apply(image, decide_unregistration(image, node_id=3))
    else:
        apply(image, [ConfigRecord(2, "t", "unclean.leader.election.enable", "true")])
    record = lead_with_longest(image, TOPIC, 0, {1: (0, 80), 2: (0, 90)})
    assert record is not None
    assert record.leader == 2


@pytest.mark.anyio
@pytest.mark.parametrize(("min_isr", "helps"), [(2, True), (1, False)])
async def test_unregistering_an_absent_eligible_replica_is_suggested_only_if_that_helps(
    min_isr: int, helps: bool, caplog: pytest.LogCaptureFixture
) -> None:
    image = cluster(min_isr=min_isr)
    for node_id in (1, 2, 3):
        apply(image, fence(image, node_id))
    come_up(image, wish(2))
    partition = image.topics["t"].partitions[0]
    assert (partition.leader, partition.elr) == (NO_LEADER, (3,))
    await LeaderSearch(1, Mock(image=image), lambda _: None).elect_leaders()
    assert ("flowlog cluster unregister 3" in caplog.text) == helps
    apply(image, decide_unregistration(image, node_id=3))
    come_up(image, wish(1))
    assert (lead_with_longest(image, TOPIC, 0, {1: (0, 80), 2: (0, 90)}) is not None) == helps


@pytest.mark.anyio
async def test_all_replicas_are_asked_for_their_logs_once_a_candidate_is_given_up() -> None:
    """Broker 1 left the ISR first, and broker 2 has lost its disk."""
    image = cluster(min_isr=2)
    everybody_crashes(image)
    apply(image, list(fence(image, 3)))
    apply(image, decide_unregistration(image, node_id=3))
    controller = Mock(image=image, change=AsyncMock(side_effect=lambda do: apply(image, do(image))))
    ends = {1: (0, 300), 2: (-1, 0)}

    async def query(node_id: int, own: list[object]) -> object:
        return {(TOPIC, 0): ends[node_id]} if own else {}

    search = LeaderSearch(1, controller, lambda _: None)
    with patch.object(search, "_query", query):
        await search.elect_leaders()
    assert image.topics["t"].partitions[0].leader == 1


def test_a_registration_with_a_live_namesake_is_refused() -> None:
    image = cluster()
    with pytest.raises(KafkaError) as caught:
        decide_registration(image, wish(1, directories=(uuid4(),)), is_live=True)
    assert caught.value.error_code is ErrorCode.duplicate_broker_registration


OF_OTHER_VERSIONS = FEATURES[1:]


@pytest.mark.parametrize(
    ("changes", "error"),
    [
        pytest.param({"directories": ()}, "invalid_registration", id="no directory"),
        pytest.param({"directories": (UUID(int=300),) * 2}, "invalid_registration", id="one twice"),
        pytest.param({"directories": (UUID(int=99),)}, "invalid_registration", id="a reserved id"),
        pytest.param(
            {"directories": wish(1).directories}, "invalid_registration", id="another broker's"
        ),
        pytest.param({"endpoints": ()}, "invalid_registration", id="no address"),
        pytest.param({"features": OF_OTHER_VERSIONS}, "invalid_registration", id="no version"),
        pytest.param({"features": FEATURES[:1]}, "unsupported_version", id="no other feature"),
        pytest.param(
            {"features": (FeatureRange("metadata.version", 7, 29), *OF_OTHER_VERSIONS)},
            "unsupported_version",
            id="too old",
        ),
        pytest.param(
            {"features": (FeatureRange("metadata.version", 31, 31), *OF_OTHER_VERSIONS)},
            "unsupported_version",
            id="too new",
        ),
    ],
)
def test_a_registration_that_does_not_fit_the_cluster_is_refused(
    changes: dict[str, object], error: str
) -> None:
    with pytest.raises(KafkaError) as caught:
        decide_registration(cluster(), wish(4, **changes), is_live=False)
    assert caught.value.error_code is ErrorCode[error]


def test_a_broker_may_lack_a_feature_that_is_off() -> None:
    image = cluster()
    apply(image, [FeatureLevelRecord("share.version", 0)])
    image.kraft_version = 0
    features = tuple(f for f in FEATURES if f.name not in ("share.version", "kraft.version"))
    come_up(image, wish(4, features=features, directories=(UUID(int=100), UUID(int=101))))
    assert image.brokers[4].new_directory == UNASSIGNED_DIRECTORY, "it says later which it takes"


def test_many_partitions_go_back_to_their_first_replicas_step_by_step() -> None:
    image = cluster()
    lost = PartitionRecord(
        partition_id=0, topic_id=TOPIC, replicas=(2, 1), isr=(2, 1), leader=1, leader_epoch=0
    )
    apply(
        image, [structs.replace(lost, partition_id=index) for index in range(PREFERRED_AT_ONCE + 3)]
    )
    steps = []
    while records := prefer_first_replicas(image):
        apply(image, records)
        steps.append(len(records))
    assert steps == [PREFERRED_AT_ONCE, 3]


def test_a_stopping_broker_may_go_when_it_leads_nothing() -> None:
    image = cluster()
    epoch = image.brokers[1].epoch
    ask = Heartbeat(1, epoch, image.offset, wants_shutdown=True)
    records, answer = decide_heartbeat(image, ask)
    assert not answer.may_shut_down
    apply(image, records)
    assert image.topics["t"].partitions[0].leader == 2
    _, answer = decide_heartbeat(image, ask)
    assert answer.may_shut_down


def test_a_stopping_broker_gives_up_a_topic_that_was_made_meanwhile() -> None:
    image = cluster()
    ask = Heartbeat(1, image.brokers[1].epoch, image.offset, wants_shutdown=True)
    apply(image, decide_heartbeat(image, ask)[0])
    late = UUID(int=1 << 71)
    new = PartitionRecord(
        partition_id=0, topic_id=late, replicas=(1,), isr=(1,), leader=1, leader_epoch=0
    )
    apply(image, [TopicRecord("late", late), new])
    records, answer = decide_heartbeat(image, ask)
    assert not answer.may_shut_down
    apply(image, records)
    assert decide_heartbeat(image, ask)[1].may_shut_down


def test_a_broker_that_asks_to_be_fenced_is_not_told_to_stop() -> None:
    image = cluster()
    ask = Heartbeat(1, image.brokers[1].epoch, image.offset, wants_fence=True)
    records, answer = decide_heartbeat(image, ask)
    apply(image, records)
    assert image.brokers[1].is_fenced
    assert (answer.is_fenced, answer.may_shut_down) == (True, False)


def test_a_reassignment_ends_when_all_that_stay_are_in_sync() -> None:
    image = cluster(replicas=(1, 2))
    from flowlog.broker.controller.records import PartitionChangeRecord

    apply(
        image,
        [
            PartitionChangeRecord(
                0,
                TOPIC,
                replicas=(3, 1, 2),
                adding_replicas=(3,),
                removing_replicas=(2,),
                directories=(UUID(int=1),) * 3,
            )
        ],
    )
    partition = image.topics["t"].partitions[0]
    isr = tuple((node, -1) for node in (1, 2, 3))
    request = IsrRequest(1, partition.leader_epoch, partition.partition_epoch, isr)
    record = decide_isr(image, TOPIC, 0, request)
    assert isinstance(record, PartitionChangeRecord)
    apply(image, [record])
    partition = image.topics["t"].partitions[0]
    assert (partition.replicas, set(partition.isr)) == ((3, 1), {1, 3})
    assert (partition.adding_replicas, partition.removing_replicas) == ((), ())
    assert (partition.leader, partition.leader_epoch) == (1, 1)
    [preferred] = prefer_first_replicas(image)
    assert preferred.leader == 3


def test_a_broker_says_on_which_of_its_disks_a_replica_is() -> None:
    image = cluster()
    two = (UUID(int=(1 << 70) + 2), UUID(int=(1 << 70) + 20))
    come_up(image, wish(2, directories=two))
    broker = image.brokers[2]
    isr = image.topics["t"].partitions[0].isr
    record = decide_directory(image, TOPIC, 0, broker, two[1])
    assert isinstance(record, PartitionChangeRecord)
    apply(image, [record])
    partition = image.topics["t"].partitions[0]
    assert (partition.directories[1], partition.isr) == (two[1], isr)
    assert decide_directory(image, TOPIC, 0, broker, two[1]) is None
    assert decide_directory(image, UUID(int=9), 0, broker, two[1]) is ErrorCode.unknown_topic_id
    refused = decide_directory(image, TOPIC, 1, broker, two[1])
    assert refused is ErrorCode.unknown_topic_or_partition


def test_a_replica_on_a_disk_that_its_broker_does_not_have_is_not_in_sync() -> None:
    image = cluster()
    record = decide_directory(image, TOPIC, 0, image.brokers[1], UUID(int=1 << 90))
    assert isinstance(record, PartitionChangeRecord)
    apply(image, [record])
    partition = image.topics["t"].partitions[0]
    assert (partition.leader, partition.isr) == (2, (2, 3))
    assert partition.directories[0] == UUID(int=1 << 90)


def test_a_late_duplicate_of_a_registration_does_not_fence_its_broker() -> None:
    """It would keep its partitions, and nobody would watch its heartbeats."""
    image = cluster()
    again = wish(1, incarnation_id=image.brokers[1].incarnation_id)
    apply(image, decide_registration(image, again, is_live=True))
    assert not image.brokers[1].is_fenced


@pytest.mark.parametrize("field", ["eligible_leader_replicas", "last_known_elr"])
@pytest.mark.parametrize(
    ("topic", "leader", "count"), [("t", 1, 1), (None, 1, 1), ("other", 1, 0), ("t", -1, 0)]
)
def test_eligible_replicas_are_cleared_only_under_a_leader(
    field: str, topic: str | None, leader: int, count: int
) -> None:
    image = cluster()
    assert clear_elr(image, topic, "1") == []
    fields: Any = {field: (2,), "leader": leader}
    image.apply(PartitionChangeRecord(0, TOPIC, **fields))
    if topic is None:
        assert clear_elr(image, topic, "1") == [], "the topic's own setting still counts"
        image.apply(ConfigRecord(2, "t", "min.insync.replicas", None))
    assert len(clear_elr(image, topic, "1")) == count
