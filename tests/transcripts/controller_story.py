"""Plays a story of the controller, line by line: brokers come and go, and partition t-0 gets leaders.

    start 1                 the broker registers, with a heartbeat once it knows the metadata;
                            `known=no`: it does not yet; `directory=2`: with the disk of broker 2
    crash 1                 the machine is gone; nobody knows before the broker's session has ended
    exit 1                  the process has ended, which one can see where it ran
    stop 1                  a heartbeat that asks to stop; the process ends once it may
    fence 1                 a heartbeat that asks to be fenced
    forget 1                the broker is unregistered
    isr 1,2                 the leader says who is in sync; `recovered=no`: and that it is not done yet
                            It may claim another `leader=`, `epoch=` (of the leader) or `version=`, or
                            know an `older=` life of a broker
    move 3,1                other replicas, or `move off`
    elect                   let the first replica lead; `elect unclean`: anybody, if nobody does
    balance                 what the controller does now and then: first replicas lead again
    longest 1:0/70,2:1/50   epoch and end of the logs of who has crashed
    new-controller          another node decides from now on, and has heard of nobody yet
    tick at=9000            nothing but time passes; every line may say at= in milliseconds

Behind `->` stands what the broker heard, and then the partition, when it changed: its replicas
(+ is added, - is removed), who is in sync, who else is eligible, who last had all records when nobody
was either, and the leader with its epoch.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from uuid import UUID

from kio.schema.errors import ErrorCode

from flowlog.broker.controller.brokers import (
    BrokerSessions,
    Heartbeat,
    Registration,
    decide_heartbeat,
    decide_registration,
    decide_unregistration,
    fence,
)
from flowlog.broker.controller.image import (
    ELR_VERSION,
    FEATURES,
    NO_LEADER,
    MetadataImage,
    PartitionImage,
    newest_levels,
)
from flowlog.broker.controller.leadership import (
    RECOVERING,
    IsrRequest,
    decide_isr,
    headless,
    lead_with_longest,
    prefer_first_replicas,
)
from flowlog.broker.controller.reassignment import decide_election, decide_reassignment
from flowlog.broker.controller.records import (
    BrokerEndpoint,
    ConfigRecord,
    FeatureLevelRecord,
    FeatureRange,
    MetadataRecord,
    PartitionRecord,
    TopicRecord,
)
from flowlog.errors import KafkaError

TOPIC = UUID(int=1 << 70)
QUIET_MS = 2_500
"""After so long without a heartbeat the controller looks whether the process has ended."""
RANGES = tuple(FeatureRange(f.name, f.min_level, f.max_level) for f in FEATURES.values())


class ControllerStory:
    """Brokers 1 to `brokers`, all of them live at first, and a partition on the first `replicas`."""

    def __init__(
        self, brokers: int = 3, replicas: int = 3, min_isr: int = 1, elr: int = 1, unclean: int = 0
    ) -> None:
        self.image = MetadataImage()
        self.now_ms = 0
        self.sessions = BrokerSessions()
        self.running: set[int] = set()
        self.exited: set[int] = set()
        self.lives = 0
        self.stopped: dict[int, int] = {}
        """The epoch of who ended well, by broker."""
        self.events: list[str] = []
        self.apply([*newest_levels(), FeatureLevelRecord(ELR_VERSION, elr)])
        for node_id in range(1, brokers + 1):
            self.do_start(str(node_id))
        nodes = tuple(range(1, replicas + 1))
        self.apply(
            [
                TopicRecord("t", TOPIC),
                ConfigRecord(2, "t", "min.insync.replicas", str(min_isr)),
                ConfigRecord(2, "t", "unclean.leader.election.enable", str(bool(unclean)).lower()),
                PartitionRecord(
                    partition_id=0,
                    topic_id=TOPIC,
                    replicas=nodes,
                    isr=nodes,
                    leader=1,
                    leader_epoch=0,
                    directories=tuple(map(directory_of, nodes)),
                ),
            ]
        )

    @property
    def partition(self) -> PartitionImage:
        return self.image.topics["t"].partitions[0]

    def apply(self, records: Iterable[MetadataRecord]) -> None:
        for record in records:
            self.image.apply(record)

    def play(self, line: str) -> str:
        """Carry out one line and tell what happened, in words."""
        command, *words = line.split()
        options = dict(word.split("=", 1) for word in words if "=" in word)
        names = [word for word in words if "=" not in word]
        before, self.events = self.partition, []
        self.pass_time(int(options.pop("at", self.now_ms)))
        action: Callable[..., None] = getattr(self, f"do_{command.replace('-', '_')}")
        try:
            action(*names, **options)
        except KafkaError as error:
            self.events.append(words_for(error.error_code))
        if self.partition != before:
            self.events.append(told(self.partition))
        return "; ".join(self.events) or "nothing"

    def pass_time(self, now_ms: int) -> None:
        """Who runs is heard every two seconds; who was silent for too long is fenced."""
        for last_contact_ms in (*range(self.now_ms, now_ms, 2_000), now_ms):
            self.now_ms = last_contact_ms
            for node_id in self.running:
                self.sessions.touch(node_id, last_contact_ms)
            quiet = set(self.sessions.quiet(self.image, last_contact_ms, QUIET_MS))
            for node_id in (
                *(quiet & self.exited),
                *self.sessions.overdue(self.image, last_contact_ms),
            ):
                self.events.append(f"{node_id}: gone at {last_contact_ms}")
                self.apply(fence(self.image, node_id))

    def do_tick(self) -> None:
        pass

    def do_new_controller(self) -> None:
        self.sessions.begin(self.image, self.now_ms)

    # Brokers

    def do_start(self, name: str, known: str = "yes", directory: str = "") -> None:
        node_id = int(name)
        self.lives += 1
        registration = Registration(
            node_id,
            "cluster",
            UUID(int=self.lives),
            (BrokerEndpoint("PLAINTEXT", "localhost", 9000 + node_id),),
            RANGES,
            None,
            (directory_of(int(directory or name)),),
            previous_epoch=self.stopped.pop(node_id, -1),
        )
        is_live = self.sessions.is_live(node_id, self.now_ms)
        self.apply(decide_registration(self.image, registration, is_live=is_live))
        self.running.add(node_id)
        self.exited.discard(node_id)
        self.beat(node_id, applied=self.image.offset - 1 if known == "yes" else 0)

    def beat(self, node_id: int, *, applied: int = 1 << 40, **wishes: bool) -> None:
        broker = self.image.brokers[node_id]
        beat = Heartbeat(node_id, broker.epoch, applied, **wishes)
        records, answer = decide_heartbeat(self.image, beat)
        self.apply(records)
        self.sessions.touch(node_id, self.now_ms)
        state = "may stop" if answer.may_shut_down else "fenced" if answer.is_fenced else "serves"
        self.events.append(f"{node_id}: {state}")
        if answer.may_shut_down:
            self.stopped[node_id] = broker.epoch
            self.running.discard(node_id)
            self.sessions.end(node_id)

    def do_crash(self, name: str) -> None:
        self.running.discard(int(name))

    def do_exit(self, name: str) -> None:
        self.do_crash(name)
        self.exited.add(int(name))

    def do_stop(self, name: str) -> None:
        self.beat(int(name), wants_shutdown=True)

    def do_fence(self, name: str) -> None:
        self.beat(int(name), wants_fence=True)

    def do_forget(self, name: str) -> None:
        self.apply(decide_unregistration(self.image, node_id=int(name)))
        self.events.append(f"{name}: forgotten")

    # The partition

    def do_isr(self, nodes: str, recovered: str = "yes", older: str = "", **claims: str) -> None:
        now = self.partition
        request = IsrRequest(
            int(claims.get("leader", now.leader)),
            int(claims.get("epoch", now.leader_epoch)),
            int(claims.get("version", now.partition_epoch)),
            tuple(
                (int(node), self.image.brokers[int(node)].epoch - (node == older))
                for node in nodes.split(",")
            ),
            RECOVERING if recovered == "no" else 0,
        )
        decision = decide_isr(self.image, TOPIC, 0, request)
        if isinstance(decision, ErrorCode):
            raise KafkaError(decision)
        self.apply([decision] if decision is not None else [])

    def do_move(self, nodes: str) -> None:
        target = None if nodes == "off" else [int(node) for node in nodes.split(",")]
        record = decide_reassignment(self.image, "t", 0, target)
        self.apply([record] if record is not None else [])

    def do_elect(self, how: str = "") -> None:
        self.apply([decide_election(self.image, "t", 0, is_unclean=how == "unclean")])

    def do_balance(self) -> None:
        self.apply(prefer_first_replicas(self.image))

    def do_longest(self, logs: str) -> None:
        if not headless(self.image):
            self.events.append("nobody is asked")
        ends = {}
        for node, end in (log.split(":") for log in logs.split(",")):
            epoch, offset = end.split("/")
            ends[int(node)] = (int(epoch), int(offset))
        record = lead_with_longest(self.image, TOPIC, 0, ends)
        self.apply([record] if record is not None else [])


def directory_of(node_id: int) -> UUID:
    return UUID(int=1000 + node_id)


def told(partition: PartitionImage) -> str:
    """The partition in words; what is as usual is left out."""
    signs = dict.fromkeys(partition.adding_replicas, "+")
    signs |= dict.fromkeys(partition.removing_replicas, "-")
    parts = ["on " + ",".join(f"{signs.get(node, '')}{node}" for node in partition.replicas)]
    assert partition.directories == tuple(map(directory_of, partition.replicas)), partition
    parts.append(f"in sync {listed(partition.isr)}")
    if partition.elr:
        parts.append(f"eligible {listed(partition.elr)}")
    if partition.last_known_elr:
        parts.append(f"last known {listed(partition.last_known_elr)}")
    if partition.leader == NO_LEADER:
        parts.append(f"no leader in {partition.leader_epoch}")
    else:
        parts.append(f"{partition.leader} leads in {partition.leader_epoch}")
    if partition.recovery_state:
        parts.append("recovering")
    return ", ".join(parts)


def listed(nodes: Iterable[int]) -> str:
    return ",".join(map(str, nodes)) or "nobody"


def words_for(error: ErrorCode) -> str:
    return error.name.replace("_", " ")
