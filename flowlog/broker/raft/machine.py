"""`RaftMachine`: leader election and commit rules of the metadata quorum. Pure.

Its *shell* is `Quorum`, which has the disk, the clock and the network.

The shell calls it with requests, answers and the time. After each call, and before anything leaves
the node, the shell makes `state` durable if it has changed (`on_stored`); then it sends what is in
`outbox`.

    unattached ──timeout──► prospective ──majority would vote──► candidate ──majority──► leader
         ▲                       │ refused                           │ refused             │ cut off
         └───────────────────────┴─────────── higher epoch ──────────┴──────── resigned ◄──┘

The voter set comes from the last voters record in the log, committed or not, or from a static list
(`set_voters`). Voters are added and removed one at a time, so that the majorities of consecutive
sets always overlap.

Source: kraft.md of the protocol's description; KafkaRaftClient and QuorumState in apache/kafka; KIP-853.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Sized
from dataclasses import dataclass
from typing import Final, NamedTuple, Protocol
from uuid import UUID

from kio.schema.errors import ErrorCode

from flowlog.errors import KafkaError

NO_NODE: Final = -1
NO_EPOCH: Final = 0
NEVER: Final = float("-inf")
LOST: Final = UUID(int=2)
"""Kafka's id for a log directory that is gone."""
LISTEN_MS: Final = 5_000
"""How long an only voter with a copied folder listens for others: the cluster may have grown."""
EXTRA_WAIT_MAX_MS: Final = 10_000


class Key(NamedTuple):
    """A node's identity in the quorum: the same id with another directory is another voter.

    Static voter lists name no directories, so their `directory_id` is None.
    """

    node_id: int
    directory_id: UUID | None = None


class VoterList(NamedTuple):
    """The voter set, from a voters record or a static list."""

    keys: tuple[Key, ...]
    end_offset: int = 0
    """The offset after the record; 0 for a static list."""
    former: tuple[Key, ...] = ()
    """The previous voters: until the record is committed, one of them may be needed as leader."""


class State(NamedTuple):
    """A node's durable election state: its epoch, its leader and its vote.

    It must survive a crash: voting twice in an epoch could elect two leaders.
    """

    epoch: int = NO_EPOCH
    leader_id: int = NO_NODE
    voted: Key | None = None
    is_new: bool = False
    """No stored state was found: the node may have lost its folder, with its votes and records.

    It does not count towards a majority until every other voter has reported its epoch and it has
    fetched all committed records from the newest epoch's leader. A new cluster has no such leader,
    and all its logs are empty.
    """
    is_copy: bool = False
    """The folder is a copy, which may lack later votes and records. Not stored with the rest.

    The node is treated like a new one. But all voters may have been copied together, so it also
    votes for a log that is at least as long as those of all voters.
    """

    @property
    def is_trusted(self) -> bool:
        """Whether the node has all the votes and records that it ever stored."""
        return not (self.is_new or self.is_copy)


class Position(NamedTuple):
    """The end of a log: the epoch of its last record, and the log end offset."""

    epoch: int
    offset: int


EMPTY: Final = Position(NO_EPOCH, 0)


class Timeouts(NamedTuple):
    """The timeouts of elections and fetches, in milliseconds; the defaults are Kafka's."""

    election_ms: int = 1_000
    fetch_ms: int = 2_000

    @property
    def check_quorum_ms(self) -> int:
        """How long a leader keeps leading without hearing from a majority."""
        return self.fetch_ms * 3 // 2

    @property
    def begin_epoch_ms(self) -> int:
        """How often a leader announces itself to voters that do not fetch."""
        return self.fetch_ms // 2


class RaftLog(Protocol):
    """The machine's view of where the metadata log and its epochs end. The shell does the log's I/O."""

    def end(self) -> Position:
        """The end of all appended records; on a voter they are on disk."""
        ...

    def end_offset_for(self, epoch: int) -> Position:
        """The greatest epoch up to `epoch` that the log has, and where its records end."""
        ...


class Role(enum.Enum):
    """A node's role in the current epoch."""

    UNATTACHED = "unattached"
    FOLLOWER = "follower"
    PROSPECTIVE = "prospective"
    CANDIDATE = "candidate"
    LEADER = "leader"
    RESIGNED = "resigned"


SEEKING: Final = (Role.UNATTACHED, Role.PROSPECTIVE, Role.CANDIDATE)
"""Roles that end when the node discovers a leader of the same epoch."""


@dataclass(frozen=True, slots=True)
class Vote:
    """A vote request. A pre-vote only asks whether it would be granted, and changes nothing."""

    candidate: Key
    epoch: int
    log_end: Position
    is_pre_vote: bool
    voter: Key | None = None
    """The intended recipient: another node may be at that address by now."""


@dataclass(frozen=True, slots=True)
class BeginEpoch:
    """The message with which the leader of an epoch announces itself."""

    leader_id: int
    epoch: int


@dataclass(frozen=True, slots=True)
class EndEpoch:
    """The message with which a leader resigns.

    The first of `successors` should start an election now, the rest later.
    """

    leader_id: int
    epoch: int
    successors: tuple[Key, ...]


Message = Vote | BeginEpoch | EndEpoch


class Answer(NamedTuple):
    """The response to any `Message`, with the epoch and leader that the responder knows."""

    error: ErrorCode
    epoch: int
    leader_id: int
    is_granted: bool = False


class FetchAnswer(NamedTuple):
    """The leader's verdict on a fetch: an error, a diverging epoch, or success."""

    error: ErrorCode
    diverging: Position | None = None


@dataclass(slots=True)
class Progress:
    """A leader's view of another replica's progress."""

    directory_id: UUID | None = None
    """The replica's log directory."""
    offset: int = -1
    fetched_ms: float = NEVER
    caught_up_ms: float = NEVER
    notified_ms: float = NEVER


class RaftMachine:
    """One node's Raft state machine, which decides on elections and commits."""

    def __init__(
        self,
        me: Key,
        voters: VoterList,
        log: RaftLog,
        state: State,
        *,
        now_ms: float,
        draw: Callable[[int, int], int],
        timeouts: Timeouts | None = None,
        may_begin_cluster: bool = True,
    ) -> None:
        """`draw` returns a random integer between two inclusive bounds.

        Without `may_begin_cluster`, this node helps no empty log to win, not even its own.
        """
        self._may_begin_cluster = may_begin_cluster
        self._me = me
        self.voter_list = voters
        self.voters = {voter.node_id: voter for voter in voters.keys}
        self.state = state
        self.role = Role.UNATTACHED
        self.high_watermark = -1
        """Exclusive; -1 until a leader reports it. Never decreases."""
        self._first_high_watermark: int | None = None
        """The first high watermark received from a leader since this node started."""
        self.outbox: list[tuple[int, Message]] = []
        self.epoch_start_offset = 0
        """Leader only: its epoch's first offset. Older records commit only with a newer one."""
        self.progress: dict[Key, Progress] = {}
        self.extra_wait_ms = 0.0
        """How much longer a candidate waits, because voters store their votes before they respond."""
        self._log = log
        self._draw = draw
        self._timeouts = timeouts or Timeouts()
        self._votes: set[int] = set()
        self._refusals: set[int] = set()
        self._has_fetched = False
        self._responded: set[int] = set()
        """Voters that reported their epoch, none of them newer than this node's."""
        self._log_ends: dict[int, Position] = {}
        """Copy only: from the other nodes' pre-votes, which they send while there is no leader."""
        self._knows_of_others = False
        """Whether a node that is ahead has treated this one as a voter since it started."""
        self._requested_ms = NEVER
        self._since_ms = now_ms
        """When this node became a candidate; on a leader, when its followers should be fetching."""
        self._begin(now_ms)

    def _begin(self, now_ms: float) -> None:
        if self.state.is_copy and self.is_alone:
            self._deadline_ms = now_ms + LISTEN_MS
            return
        if self.state.leader_id == self.me.node_id:
            self._enter(Role.RESIGNED, now_ms)  # The fate of its last records is unknown.
        elif self.state.leader_id != NO_NODE:
            self._enter(Role.FOLLOWER, now_ms)
        elif self.state.voted == self.me and self._may_be_candidate and not self.state.is_copy:
            self._enter(Role.CANDIDATE, now_ms)
            self._request_votes(is_pre_vote=False)
        else:
            self._enter(Role.UNATTACHED, now_ms)
        if self.is_alone:
            self._become_candidate(now_ms)
        elif self.role in (Role.FOLLOWER, Role.UNATTACHED):
            # All voters may be starting. If there is a leader after all, a pre-vote does no harm.
            election_ms = self._timeouts.election_ms
            self._deadline_ms = now_ms + self._draw(election_ms // 10, election_ms // 4)

    # Public state

    @property
    def epoch(self) -> int:
        return self.state.epoch

    @property
    def leader_id(self) -> int:
        """-1 if this node knows of no leader."""
        return self.state.leader_id

    @property
    def me(self) -> Key:
        """This node's key as it appears in the voter set."""
        return self.as_listed(self._me)

    def as_listed(self, replica: Key) -> Key:
        """A replica's key as in the voter set; one that lost its folder no longer matches."""
        listed = Key(replica.node_id)
        is_voter = self.voters.get(replica.node_id) == listed and replica.directory_id != LOST
        return listed if is_voter else replica

    @property
    def is_leader(self) -> bool:
        return self.role is Role.LEADER

    @property
    def is_voter(self) -> bool:
        return self.voters.get(self._me.node_id) == self.me

    @property
    def is_alone(self) -> bool:
        """Whether this node is the only voter, and so need not wait for others."""
        return self.is_voter and len(self.voters) == 1

    @property
    def _majority(self) -> int:
        return _majority_of(self.voters)

    def has_caught_up(self, applied: Position) -> bool:
        """Whether the log up to `applied` has all that was committed before this node started.

        This needs a leader's high watermark and a record of its epoch, because a new leader's high
        watermark may be stale.
        """
        target = 0 if self.is_leader else self._first_high_watermark
        return target is not None and applied.epoch == self.epoch and applied.offset >= target

    # Time

    def next_timer_ms(self) -> float:
        """When `on_timer` has something to do at the earliest; infinity for never."""
        if self.role is Role.LEADER:
            others = map(self._silent_until_ms, self._other_voters())
            return NEVER if self._is_removed else min((self._resign_deadline_ms(), *others))
        return self._deadline_ms if self._may_be_candidate else float("inf")

    def on_timer(self, now_ms: float) -> None:
        """Handle expired timers."""
        if self.role is Role.LEADER:
            if self._is_removed or now_ms >= self._resign_deadline_ms():
                self._resign(now_ms)
            else:
                self._announce(now_ms)
        elif not self._may_be_candidate or now_ms < self._deadline_ms:
            return
        elif self.role is Role.RESIGNED:
            self._change(State(self.epoch + 1))
            self._enter(Role.UNATTACHED, now_ms)
        elif self.is_alone and not (self.state.is_copy and self._knows_of_others):
            self._become_candidate(now_ms)
        else:
            if self.role is Role.CANDIDATE and not self._refusals:  # The voters may be writing.
                self.extra_wait_ms = _allowance_ms(now_ms - self._since_ms)
            self._start_pre_vote(now_ms)

    def on_stored(self, took_ms: float) -> None:
        """The state is on disk. Do not count that time, and expect other disks to be as slow.

        Otherwise a slow disk makes every election time out.
        """
        self._deadline_ms += took_ms + _allowance_ms(took_ms)
        if self.role is Role.CANDIDATE:
            self.extra_wait_ms = max(self.extra_wait_ms, _allowance_ms(took_ms))

    def _enter(self, role: Role, now_ms: float) -> None:
        self.role = role
        self._votes = set()
        self._refusals = set()
        self._has_fetched = False
        if role in (Role.FOLLOWER, Role.LEADER):
            self.extra_wait_ms = 0.0
        if role is Role.FOLLOWER:
            self._deadline_ms = now_ms + self._timeouts.fetch_ms
        else:
            election_ms = self._timeouts.election_ms
            self._deadline_ms = now_ms + self._draw(election_ms, 2 * election_ms)

    def _change(self, state: State) -> None:
        assert state.epoch >= self.epoch, "epochs grow"
        self.state = state._replace(is_new=self.state.is_new, is_copy=self.state.is_copy)

    def _become_trusted(self) -> None:
        """This node has lost nothing that matters, and counts from now on."""
        self.state = self.state._replace(is_new=False, is_copy=False)

    def _follow(self, epoch: int, leader_id: int, now_ms: float) -> None:
        """Handle the discovery of a newer epoch, or of the current epoch's leader."""
        if leader_id == self.me.node_id:  # An earlier incarnation: there is no leader.
            leader_id = NO_NODE
        if epoch > self.epoch:
            self._change(State(epoch, leader_id))
            self._enter(Role.UNATTACHED if leader_id == NO_NODE else Role.FOLLOWER, now_ms)
        elif epoch == self.epoch and leader_id != NO_NODE and self.role in SEEKING:
            self._change(self.state._replace(leader_id=leader_id))
            self._enter(Role.FOLLOWER, now_ms)

    # Elections

    def _start_pre_vote(self, now_ms: float) -> None:
        """Start a pre-vote, so that a node that cannot win does not disrupt the quorum."""
        self._enter(Role.PROSPECTIVE, now_ms)
        self._votes = {self.me.node_id}
        self._request_votes(is_pre_vote=True)

    def _become_candidate(self, now_ms: float) -> None:
        """Be a candidate in a new epoch."""
        self._become_trusted()
        self._change(State(self.epoch + 1, voted=self.me))
        self._enter(Role.CANDIDATE, now_ms)
        self._since_ms = now_ms
        self._deadline_ms += self.extra_wait_ms
        self._votes = {self.me.node_id}
        if self._vote_count >= self._majority:
            self._lead(now_ms)
        else:
            self._request_votes(is_pre_vote=False)

    @property
    def _pre_votes_needed(self) -> int:
        """Pre-votes needed to become a candidate. An empty log needs all: the cluster is new.

        Otherwise a node that lost its records could help an empty node beat those that have them.
        A copy needs all too, unless it knows that no voter has a longer log.
        """
        end = self._log.end()
        if end == EMPTY and not self._may_begin_cluster:
            return len(self.voters) + 1
        if end == EMPTY or (self.state.is_copy and not self._is_longest(end)):
            return len(self.voters)
        return len(self.voters) + 1 if self.state.is_new else self._majority

    @property
    def _vote_count(self) -> int:
        return len(self._votes & self.voters.keys())

    def _request_votes(self, *, is_pre_vote: bool) -> None:
        self._votes.add(self.me.node_id)
        end = self._log.end()
        for key in self._other_voters():
            vote = Vote(self.me, self.epoch, end, is_pre_vote, voter=key)
            self.outbox.append((key.node_id, vote))

    def _other_voters(self) -> list[Key]:
        me = self.me
        return [key for key in self.voters.values() if key != me]

    def on_vote(self, vote: Vote, now_ms: float) -> Answer:
        """Handle a vote request, even as a non-voter: the candidate's voter set may be newer."""
        if vote.voter is not None and vote.voter not in (self._me, Key(self._me.node_id)):
            return self._answer(ErrorCode.invalid_voter_key)
        if vote.log_end > self._log.end():  # A removed voter that still calls has a shorter log.
            self._knows_of_others = True
        if vote.epoch < self.epoch:
            return self._answer(ErrorCode.fenced_leader_epoch)
        if vote.epoch > self.epoch:
            self._follow(vote.epoch, NO_NODE, now_ms)
        end = self._log.end()
        is_granted = vote.log_end >= end and (
            self._would_vote() if vote.is_pre_vote else self._may_vote_for(vote.candidate)
        )
        if self.state.is_new and vote.log_end != EMPTY:
            is_granted = False
        if vote.log_end == EMPTY and not self._may_begin_cluster:
            is_granted = False
        if self.state.is_copy:
            if vote.is_pre_vote:
                self._log_ends[vote.candidate.node_id] = vote.log_end
            is_known = vote.candidate.node_id in self.voters  # Else our voter set is out of date.
            is_granted = is_granted and is_known and self._is_longest(vote.log_end)
        if vote.is_pre_vote and vote.log_end < end and self._is_leaderless():
            self._deadline_ms = (
                now_ms  # The sender has lost the leader too, and would vote for this node.
            )
        if is_granted and not vote.is_pre_vote:
            if not self.state.is_copy:  # A copy may still lack records that the candidate has.
                self._become_trusted()
            self._change(State(self.epoch, voted=vote.candidate))
            self._enter(Role.UNATTACHED, now_ms)
        return self._answer(ErrorCode.none, is_granted=is_granted)

    def _is_longest(self, log_end: Position) -> bool:
        """Whether all other voters have reported their logs, and none is longer than this.

        A voter that sent a pre-vote neither leads nor counts votes from before this node started.
        """
        ends = [self._log_ends.get(key.node_id) for key in self._other_voters()]
        return all(end is not None and end <= log_end for end in ends)

    def _would_vote(self) -> bool:
        return self.role is not Role.LEADER and not (
            self.role is Role.FOLLOWER and self._has_fetched
        )

    def _is_leaderless(self) -> bool:
        return self.role in (Role.FOLLOWER, Role.PROSPECTIVE) and not self._has_fetched

    def _may_vote_for(self, candidate: Key) -> bool:
        if self.role not in (Role.UNATTACHED, Role.PROSPECTIVE) or self.leader_id != NO_NODE:
            return False
        return self.state.voted in (None, candidate)

    def on_vote_answer(self, node_id: int, vote: Vote, answer: Answer, now_ms: float) -> None:
        """Handle a vote response; votes requested in another role or epoch do not count."""
        if answer.epoch > self.epoch:
            self._follow(answer.epoch, answer.leader_id, now_ms)
            return
        if answer.error in (ErrorCode.none, ErrorCode.fenced_leader_epoch):
            self._responded.add(node_id)
        expected_role = Role.PROSPECTIVE if vote.is_pre_vote else Role.CANDIDATE
        if self.role is not expected_role or vote.epoch != self.epoch or node_id not in self.voters:
            return
        if answer.is_granted:
            self._votes.add(node_id)
            if self._vote_count >= (self._pre_votes_needed if vote.is_pre_vote else self._majority):
                if vote.is_pre_vote:
                    self._become_candidate(now_ms)
                else:
                    self._lead(now_ms)
            return
        self._refusals.add(node_id)
        if vote.is_pre_vote and len(self._refusals) > len(self.voters) - self._majority:
            has_leader = self.leader_id != NO_NODE
            self._enter(Role.FOLLOWER if has_leader else Role.UNATTACHED, now_ms)

    # Leading

    def _lead(self, now_ms: float) -> None:
        self._change(State(self.epoch, self.me.node_id, self.state.voted))
        self._enter(Role.LEADER, now_ms)
        self.epoch_start_offset = self._log.end().offset
        self.progress = {}
        # Leader and followers now store their state again, which takes as long as the vote did.
        self._since_ms = now_ms + _allowance_ms(now_ms - self._since_ms)
        self._announce(now_ms)

    def _resign_deadline_ms(self) -> float:
        """When this leader must resign, unless a majority fetches before then."""
        return max(self._since_ms, self.majority_fetched_ms()) + self._timeouts.check_quorum_ms

    def majority_fetched_ms(self) -> float:
        """Leader only: a majority has fetched since then; infinity if this node is one by itself."""
        contacts_ms = sorted(
            (self._progress_of(key).fetched_ms for key in self._other_voters()), reverse=True
        )
        needed = self._majority - (1 if self.is_voter else 0)
        return contacts_ms[needed - 1] if needed else float("inf")

    def _progress_of(self, key: Key) -> Progress:
        return self.progress.setdefault(key, Progress())

    def _announce(self, now_ms: float) -> None:
        """Send BeginEpoch to voters that have not fetched for a while."""
        for key in self._other_voters():
            if now_ms >= self._silent_until_ms(key):
                self._progress_of(key).notified_ms = now_ms
                self.outbox.append((key.node_id, BeginEpoch(self.me.node_id, self.epoch)))

    def _silent_until_ms(self, key: Key) -> float:
        """When the voter's next BeginEpoch is due; one that fetches already knows the leader."""
        progress = self._progress_of(key)
        return max(progress.notified_ms, progress.fetched_ms) + self._timeouts.begin_epoch_ms

    def resign(self, now_ms: float) -> None:
        """Resign as leader before a shutdown."""
        if self.role is Role.LEADER:
            self._resign(now_ms)

    def _resign(self, now_ms: float) -> None:
        others = self._other_voters()
        successors = tuple(sorted(others, key=lambda key: -self._progress_of(key).offset))
        self.outbox += [
            (key.node_id, EndEpoch(self.me.node_id, self.epoch, successors)) for key in others
        ]
        self._enter(Role.RESIGNED, now_ms)

    def on_begin_epoch(self, begin: BeginEpoch, now_ms: float) -> Answer:
        if begin.epoch < self.epoch:
            return self._answer(ErrorCode.fenced_leader_epoch)
        self._knows_of_others = True
        self._follow(begin.epoch, begin.leader_id, now_ms)
        return self._answer(ErrorCode.none)

    def on_end_epoch(self, end: EndEpoch, now_ms: float) -> Answer:
        """The leader has resigned: start an election soon, the best successor first."""
        if end.epoch < self.epoch:
            return self._answer(ErrorCode.fenced_leader_epoch)
        self._follow(end.epoch, end.leader_id, now_ms)
        if self.role is Role.FOLLOWER and self.leader_id == end.leader_id:
            place = end.successors.index(self.me) if self.me in end.successors else 0
            self._has_fetched = False
            self._deadline_ms = now_ms + (
                0 if place == 0 else self._draw(0, min(place, 5) * self._timeouts.election_ms // 2)
            )
        return self._answer(ErrorCode.none)

    def on_answer(self, answer: Answer, now_ms: float) -> None:
        """Handle the response to a BeginEpoch or EndEpoch."""
        if answer.epoch > self.epoch:
            self._follow(answer.epoch, answer.leader_id, now_ms)

    def _answer(self, error: ErrorCode, *, is_granted: bool = False) -> Answer:
        return Answer(error, self.epoch, self.leader_id, is_granted)

    # Replication

    def on_fetch(self, replica: Key, epoch: int, position: Position, now_ms: float) -> FetchAnswer:
        """Handle a replica's fetch from `position`, which acknowledges all earlier records."""
        if epoch < self.epoch:
            return FetchAnswer(ErrorCode.fenced_leader_epoch)
        if epoch > self.epoch:
            return FetchAnswer(ErrorCode.unknown_leader_epoch)
        if self.role is not Role.LEADER:
            return FetchAnswer(ErrorCode.not_leader_or_follower)
        known = self._log.end_offset_for(position.epoch)
        if known.epoch != position.epoch or known.offset < position.offset:
            return FetchAnswer(ErrorCode.none, known)
        progress = self._progress_of(self.as_listed(replica))
        progress.directory_id = replica.directory_id
        progress.fetched_ms = now_ms
        progress.offset = max(progress.offset, position.offset)
        if position.offset >= self._log.end().offset:
            progress.caught_up_ms = now_ms
        self.advance()
        return FetchAnswer(ErrorCode.none)

    def note_alive(self, replica: Key, now_ms: float) -> None:
        """Note a snapshot fetch: the replica is alive, but has no records yet."""
        self._progress_of(self.as_listed(replica)).fetched_ms = now_ms

    def advance(self) -> None:
        """Leader only: advance the high watermark to the offset that a majority has on disk.

        Records of earlier epochs count only together with one of this epoch: another leader might
        still overwrite them.
        """
        if self.role is not Role.LEADER:
            return
        offsets = [self._progress_of(key).offset for key in self._other_voters()]
        if self.is_voter:
            offsets.append(self._log.end().offset)
        offset = sorted(offsets, reverse=True)[self._majority - 1]
        if offset > max(self.high_watermark, self.epoch_start_offset):
            self.high_watermark = offset

    def on_fetched(self, answer: Answer, now_ms: float) -> bool:
        """Handle a fetch response; return whether to apply it to the log."""
        has_changed = (answer.epoch, answer.leader_id) != (self.epoch, self.leader_id)
        if answer.error is not ErrorCode.none and not has_changed:
            return False  # No sign that the leader still leads: an election continues.
        self._follow(answer.epoch, answer.leader_id, now_ms)
        if (
            answer.error is not ErrorCode.none
            or answer.epoch != self.epoch
            or self.role is not Role.FOLLOWER
        ):
            return False
        self._has_fetched = True
        self._deadline_ms = now_ms + self._timeouts.fetch_ms + self._stagger_ms()
        if not self.state.is_trusted and now_ms >= self._requested_ms + self._timeouts.election_ms:
            self._requested_ms = now_ms
            self._request_votes(is_pre_vote=True)  # To learn the voters' epochs.
        return True

    def on_leader_gone(self, node_id: int, now_ms: float) -> None:
        """The leader refuses connections: start an election soon, and grant others' pre-votes."""
        if self.role is Role.FOLLOWER and self.leader_id == node_id:
            self._has_fetched = False
            soon_ms = now_ms + self._stagger_ms()
            self._deadline_ms = min(self._deadline_ms, soon_ms)

    def _stagger_ms(self) -> int:
        """An election delay by rank: followers that time out together would split the vote."""
        rank = sum(self.leader_id != node_id < self._me.node_id for node_id in self.voters)
        return rank * self._timeouts.election_ms // 5

    def learn_high_watermark(self, high_watermark: int) -> None:
        """Adopt the leader's high watermark, after appending the records that came with it."""
        if self._first_high_watermark is None:
            self._first_high_watermark = high_watermark
        end = self._log.end()
        if (
            not self.state.is_trusted
            and end.epoch == self.epoch
            and end.offset >= high_watermark
            and self._responded >= {key.node_id for key in self._other_voters()}
        ):
            self._become_trusted()
        high_watermark = min(high_watermark, end.offset)
        if high_watermark > self.high_watermark:
            self.high_watermark = high_watermark

    # Voter changes

    def set_voters(self, voters: VoterList) -> None:
        """Update the voter set after a voters record was appended or truncated."""
        former = self.voters
        self.voters = {voter.node_id: voter for voter in voters.keys}
        self.voter_list = voters
        for key in self.voters.values():
            listed = Key(key.node_id)
            if former.get(key.node_id) == listed and listed in self.progress:
                self.progress.setdefault(key, self.progress[listed])
        self.advance()

    def with_voter(self, added: Key, now_ms: float) -> list[Key]:
        """The voter set plus `added`, for a new voters record.

        Raises:
            KafkaError: it is already a voter, is offline or lagging, or voters cannot change now.
        """
        if added.node_id in self.voters:
            raise KafkaError(ErrorCode.duplicate_voter, f"node {added.node_id} is already a voter")
        progress = self.progress.get(added, Progress())
        if (
            min(progress.fetched_ms, progress.caught_up_ms)
            < now_ms - self._timeouts.check_quorum_ms
        ):
            message = f"node {added.node_id} is not fetching the metadata log, or is behind"
            raise KafkaError(ErrorCode.request_timed_out, message)
        voters = [self._named(key, now_ms) for key in self.voters.values()]
        return self._checked([*voters, added], now_ms)

    def without_voter(self, removed: Key, now_ms: float) -> list[Key]:
        """The voter set minus `removed`, for a new record. Raises KafkaError as `with_voter`."""
        listed = self.as_listed(removed)
        if self.voters.get(removed.node_id) != listed:
            message = f"no voter has node id {removed.node_id} and that directory id"
            raise KafkaError(ErrorCode.voter_not_found, message)
        others = [self._named(key, now_ms) for key in self.voters.values() if key != listed]
        if not others:
            raise KafkaError(ErrorCode.invalid_request, "the last voter cannot be removed")
        return self._checked(others, now_ms)

    def same_voters(self, now_ms: float) -> list[Key]:
        """The unchanged voter set, for a new record. Raises KafkaError as `with_voter`."""
        return self._checked([self._named(key, now_ms) for key in self.voters.values()], now_ms)

    def _named(self, key: Key, now_ms: float) -> Key:
        """A voter's key with its directory id. Raises KafkaError for an offline static voter."""
        if key == self.me:
            return self._me
        if key.directory_id is not None:
            return key
        progress = self._progress_of(key)
        is_away = progress.fetched_ms < now_ms - self._timeouts.check_quorum_ms
        if is_away or progress.directory_id is None:
            message = f"node {key.node_id} is offline: the first change needs all remaining voters"
            raise KafkaError(ErrorCode.request_timed_out, message)
        return Key(key.node_id, progress.directory_id)

    def _checked(self, voters: list[Key], now_ms: float) -> list[Key]:
        """Check that `voters` may replace the current voter set.

        Two changes at once, or one by a leader that has committed nothing in its epoch, could leave
        two disjoint majorities. A set without a live majority would never commit, and would stall
        the quorum.
        """
        if self.role is not Role.LEADER:
            raise KafkaError(ErrorCode.not_leader_or_follower)
        if not self.may_change_voters:
            raise KafkaError(ErrorCode.request_timed_out, "another voter change is in progress")
        since_ms = now_ms - self._timeouts.check_quorum_ms
        present = [
            key
            for key in voters
            if key == self._me or self._progress_of(self.as_listed(key)).fetched_ms >= since_ms
        ]
        if len(present) < _majority_of(voters):
            message = "too few voters would be online to form a majority"
            raise KafkaError(ErrorCode.invalid_request, message)
        return voters

    @property
    def reported_high_watermark(self) -> int:
        """A leader's high watermark; -1 until a record of its epoch is committed.

        Until then a follower may know a higher one, and Apache Kafka's exits if it goes back.
        """
        return self.high_watermark if self.high_watermark > self.epoch_start_offset else -1

    @property
    def may_change_voters(self) -> bool:
        """Whether the previous change and a record of this leader's epoch are both committed."""
        return self.high_watermark > self.epoch_start_offset and self._is_list_committed

    @property
    def _is_list_committed(self) -> bool:
        return self.high_watermark >= self.voter_list.end_offset

    @property
    def _is_removed(self) -> bool:
        """Whether the record that removes this leader from the voter set is committed."""
        return not self.is_voter and self._is_list_committed

    @property
    def _may_be_candidate(self) -> bool:
        """Whether this node may run for leader: a voter, or one whose removal is uncommitted."""
        if self.is_voter or self._is_list_committed:
            return self.is_voter
        return self._me in self.voter_list.former or Key(self._me.node_id) in self.voter_list.former


def _allowance_ms(took_ms: float) -> float:
    """How long to wait for a write, if the last one took this long."""
    return min(2 * took_ms, EXTRA_WAIT_MAX_MS)


def _majority_of(voters: Sized) -> int:
    return len(voters) // 2 + 1
