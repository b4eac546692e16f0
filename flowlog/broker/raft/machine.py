"""`RaftMachine`: who leads the metadata quorum, who may vote for whom, and what is committed. Pure.

Its shell calls it with requests, answers and the time. After each call, and before anything leaves
the node, the shell makes `state` durable if it has changed; then it sends what is in `outbox`.

    unattached ──timeout──► prospective ──majority would vote──► candidate ──majority──► leader
         ▲                       │ refused                           │ refused             │ cut off
         └───────────────────────┴─────────── higher epoch ──────────┴──────── resigned ◄──┘

Who votes is said by the last record in the log that names voters, committed or not, or by a fixed list
(`set_voters`). Voters come and go one at a time, so that the majorities of two lists always meet.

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


class Key(NamedTuple):
    """A node as the quorum knows it: an id with another data folder is another voter.

    Fixed lists of voters do not name folders: theirs is None.
    """

    node_id: int
    directory_id: UUID | None = None


class VoterList(NamedTuple):
    """Who votes, as a record of the log says, or a fixed list."""

    keys: tuple[Key, ...]
    end_offset: int = 0
    """Behind the record; 0 for a fixed list."""
    former: tuple[Key, ...] = ()
    """Who voted before: until the record is committed one of them may be needed as leader."""


class State(NamedTuple):
    """What must survive a crash: whoever votes twice in an epoch makes two leaders."""

    epoch: int = NO_EPOCH
    leader_id: int = NO_NODE
    voted: Key | None = None
    is_new: bool = False
    """There was nothing to read: the node may have lost its folder, and with it votes and records.

    It counts for nothing until every other voter has said in which epoch it is, and the leader of the
    newest has given it all that is committed. In a new cluster there is none: then all logs are empty.
    """


class Position(NamedTuple):
    """The end of a log: the epoch of its last record, and the offset behind it."""

    epoch: int
    offset: int


EMPTY: Final = Position(NO_EPOCH, 0)


class Timeouts(NamedTuple):
    """In milliseconds; the defaults are Kafka's."""

    election_ms: int = 1_000
    fetch_ms: int = 2_000

    @property
    def check_quorum_ms(self) -> int:
        """So long a leader stays one without hearing from a majority."""
        return self.fetch_ms * 3 // 2

    @property
    def begin_epoch_ms(self) -> int:
        """So often a leader announces itself to voters that do not fetch."""
        return self.fetch_ms // 2


class RaftLog(Protocol):
    """The log's end, for the machine. The shell reads and writes it."""

    def end(self) -> Position:
        """Of all records that were appended; for a voter they are on the disk."""
        ...

    def end_offset_for(self, epoch: int) -> Position:
        """The greatest epoch up to `epoch` that the log has, and where its records end."""
        ...


class Role(enum.Enum):
    """What a node is to the quorum in its epoch."""

    UNATTACHED = "unattached"
    FOLLOWER = "follower"
    PROSPECTIVE = "prospective"
    CANDIDATE = "candidate"
    LEADER = "leader"
    RESIGNED = "resigned"


SEEKING: Final = (Role.UNATTACHED, Role.PROSPECTIVE, Role.CANDIDATE)
"""Roles that end when a leader of the same epoch is heard of."""


@dataclass(frozen=True, slots=True)
class Vote:
    """Asks for a vote; a pre-vote asks whether there would be one, and changes nothing."""

    candidate: Key
    epoch: int
    log_end: Position
    is_pre_vote: bool
    voter: Key | None = None
    """Whom it is meant for: another node may be at that address by now."""


@dataclass(frozen=True, slots=True)
class BeginEpoch:
    """The leader of an epoch announces itself."""

    leader_id: int
    epoch: int


@dataclass(frozen=True, slots=True)
class EndEpoch:
    """A leader gives up; the first of `successors` should stand at once, the others later."""

    leader_id: int
    epoch: int
    successors: tuple[Key, ...]


Message = Vote | BeginEpoch | EndEpoch


class Answer(NamedTuple):
    """To any of them: the epoch and leader that the answering node knows."""

    error: ErrorCode
    epoch: int
    leader_id: int
    is_granted: bool = False


class FetchAnswer(NamedTuple):
    """What a leader says to a replica that fetches: an error, a divergence, or read on."""

    error: ErrorCode
    diverging: Position | None = None


@dataclass(slots=True)
class Progress:
    """What a leader knows of another replica."""

    directory_id: UUID | None = None
    """The folder that it fetches into."""
    offset: int = -1
    fetched_ms: float = NEVER
    caught_up_ms: float = NEVER
    told_ms: float = NEVER


class RaftMachine:
    """One node's part in the quorum."""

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
    ) -> None:
        """`draw` gives a random number between two, both inclusive."""
        self._me = me
        self.voter_list = voters
        self.voters = {voter.node_id: voter for voter in voters.keys}
        self.state = state
        self.role = Role.UNATTACHED
        self.high_watermark = -1
        """Exclusive; -1 until a leader has told it. Never goes back."""
        self._first_high_watermark: int | None = None
        """What a leader said first since this node started."""
        self.outbox: list[tuple[int, Message]] = []
        self.epoch_start_offset = 0
        """Of a leader: where its own records begin. What is older counts only with one of them."""
        self.progress: dict[Key, Progress] = {}
        self._log = log
        self._draw = draw
        self._timeouts = timeouts or Timeouts()
        self._votes: set[int] = set()
        self._refusals: set[int] = set()
        self._has_fetched = False
        self._heard: set[int] = set()
        """Of a new node: who has said in which epoch it is. This one's is not older."""
        self._asked_ms = NEVER
        self._since_ms = now_ms
        self._begin(now_ms)

    def _begin(self, now_ms: float) -> None:
        if self.state.leader_id == self.me.node_id:
            self._enter(Role.RESIGNED, now_ms)  # Nobody knows what became of its last records.
        elif self.state.leader_id != NO_NODE:
            self._enter(Role.FOLLOWER, now_ms)
        elif self.state.voted == self.me and self._may_stand:
            self._enter(Role.CANDIDATE, now_ms)
            self._ask_for_votes(is_pre_vote=False)
        else:
            self._enter(Role.UNATTACHED, now_ms)
        if self.is_alone:
            self._stand(now_ms)

    # What others may look at

    @property
    def epoch(self) -> int:
        return self.state.epoch

    @property
    def leader_id(self) -> int:
        """-1: nobody that this node knows of."""
        return self.state.leader_id

    @property
    def me(self) -> Key:
        """This node as the voters know it."""
        return self.as_listed(self._me)

    def as_listed(self, replica: Key) -> Key:
        """A node as the voters know it; one that has lost its folder is not the voter that it was."""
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
        """A quorum of one need not wait for anybody."""
        return self.is_voter and len(self.voters) == 1

    @property
    def _majority(self) -> int:
        return _majority_of(self.voters)

    def has_caught_up(self, applied: Position) -> bool:
        """Whether the log up to `applied` has all that was committed before this node started.

        That takes a leader's high watermark, and a record of its epoch: a new leader may know an old one.
        """
        target = 0 if self.is_leader else self._first_high_watermark
        return target is not None and applied.epoch == self.epoch and applied.offset >= target

    # Time

    def next_timer_ms(self) -> float:
        """When `on_timer` has something to do at the earliest; infinity for never."""
        if self.role is Role.LEADER:
            others = map(self._silent_until_ms, self._other_voters())
            return NEVER if self._is_dismissed else min((self._cut_off_ms(), *others))
        return self._deadline_ms if self._may_stand else float("inf")

    def on_timer(self, now_ms: float) -> None:
        """Do what is due."""
        if self.role is Role.LEADER:
            if self._is_dismissed or now_ms >= self._cut_off_ms():
                self._resign(now_ms)
            else:
                self._announce(now_ms)
        elif not self._may_stand or now_ms < self._deadline_ms:
            return
        elif self.role is Role.RESIGNED:
            self._change(State(self.epoch + 1))
            self._enter(Role.UNATTACHED, now_ms)
        elif self.is_alone:
            self._stand(now_ms)
        else:
            self._look_for_votes(now_ms)

    def _enter(self, role: Role, now_ms: float) -> None:
        self.role = role
        self._votes, self._refusals = set(), set()
        self._has_fetched = False
        if role is Role.FOLLOWER:
            self._deadline_ms = now_ms + self._timeouts.fetch_ms
        else:
            election_ms = self._timeouts.election_ms
            self._deadline_ms = now_ms + self._draw(election_ms, 2 * election_ms)

    def _change(self, state: State) -> None:
        assert state.epoch >= self.epoch, "epochs grow"
        self.state = state._replace(is_new=self.state.is_new)

    def _take_part(self) -> None:
        """This node has forgotten nothing that matters, and counts from now on."""
        if self.state.is_new:
            self.state = self.state._replace(is_new=False)

    def _follow(self, epoch: int, leader_id: int, now_ms: float) -> None:
        """A newer epoch, or the leader of this one, was heard of."""
        if leader_id == self.me.node_id:  # Of an earlier life: nobody leads.
            leader_id = NO_NODE
        if epoch > self.epoch:
            self._change(State(epoch, leader_id))
            self._enter(Role.UNATTACHED if leader_id == NO_NODE else Role.FOLLOWER, now_ms)
        elif epoch == self.epoch and leader_id != NO_NODE and self.role in SEEKING:
            self._change(self.state._replace(leader_id=leader_id))
            self._enter(Role.FOLLOWER, now_ms)

    # Elections

    def _look_for_votes(self, now_ms: float) -> None:
        """Ask whether there would be votes, so that nobody who cannot win disturbs the others."""
        self._enter(Role.PROSPECTIVE, now_ms)
        self._votes = {self.me.node_id}
        self._ask_for_votes(is_pre_vote=True)

    def _stand(self, now_ms: float) -> None:
        """Be a candidate in a new epoch."""
        self._take_part()
        self._change(State(self.epoch + 1, voted=self.me))
        self._enter(Role.CANDIDATE, now_ms)
        self._votes = {self.me.node_id}
        if self._vote_count >= self._majority:
            self._lead(now_ms)
        else:
            self._ask_for_votes(is_pre_vote=False)

    @property
    def _needed_to_stand(self) -> int:
        """Without any records all others must have none either: then this is a new cluster.

        Who has lost its records could help one that never had any to win over those who have them.
        """
        if self._log.end() == EMPTY:
            return len(self.voters)
        return len(self.voters) + 1 if self.state.is_new else self._majority

    @property
    def _vote_count(self) -> int:
        return len(self._votes & self.voters.keys())

    def _ask_for_votes(self, *, is_pre_vote: bool) -> None:
        self._votes.add(self.me.node_id)
        end = self._log.end()
        for key in self._other_voters():
            vote = Vote(self.me, self.epoch, end, is_pre_vote, voter=key)
            self.outbox.append((key.node_id, vote))

    def _other_voters(self) -> list[Key]:
        me = self.me
        return [key for key in self.voters.values() if key != me]

    def on_vote(self, vote: Vote, now_ms: float) -> Answer:
        """Another node asks for this one's vote; whether it is a voter the candidate may know better."""
        if vote.voter is not None and vote.voter not in (self._me, Key(self._me.node_id)):
            return self._answer(ErrorCode.invalid_voter_key)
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
        if vote.is_pre_vote and vote.log_end < end and self._is_leaderless():
            self._deadline_ms = (
                now_ms  # The other has lost the leader too, and would vote for this one.
            )
        if is_granted and not vote.is_pre_vote:
            self._take_part()
            self._change(State(self.epoch, voted=vote.candidate))
            self._enter(Role.UNATTACHED, now_ms)
        return self._answer(ErrorCode.none, is_granted=is_granted)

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
        """A voter has answered; whatever was asked in another role or epoch counts no more."""
        if answer.epoch > self.epoch:
            self._follow(answer.epoch, answer.leader_id, now_ms)
            return
        if answer.error in (ErrorCode.none, ErrorCode.fenced_leader_epoch):
            self._heard.add(node_id)
        asked_as = Role.PROSPECTIVE if vote.is_pre_vote else Role.CANDIDATE
        if self.role is not asked_as or vote.epoch != self.epoch or node_id not in self.voters:
            return
        if answer.is_granted:
            self._votes.add(node_id)
            if self._vote_count >= (self._needed_to_stand if vote.is_pre_vote else self._majority):
                if vote.is_pre_vote:
                    self._stand(now_ms)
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
        self._since_ms = now_ms
        self._announce(now_ms)

    def _cut_off_ms(self) -> float:
        """When this leader has to give up, unless a majority fetches until then."""
        heard = sorted(
            (
                max(self._since_ms, self._progress_of(key).fetched_ms)
                for key in self._other_voters()
            ),
            reverse=True,
        )
        needed = self._majority - (1 if self.is_voter else 0)
        if needed == 0:
            return float("inf")
        return heard[needed - 1] + self._timeouts.check_quorum_ms

    def _progress_of(self, key: Key) -> Progress:
        return self.progress.setdefault(key, Progress())

    def _announce(self, now_ms: float) -> None:
        """Say who leads to voters that have not fetched for a while."""
        for key in self._other_voters():
            if now_ms >= self._silent_until_ms(key):
                self._progress_of(key).told_ms = now_ms
                self.outbox.append((key.node_id, BeginEpoch(self.me.node_id, self.epoch)))

    def _silent_until_ms(self, key: Key) -> float:
        """Who fetches knows who leads."""
        progress = self._progress_of(key)
        return max(progress.told_ms, progress.fetched_ms) + self._timeouts.begin_epoch_ms

    def resign(self, now_ms: float) -> None:
        """Give up, before a shutdown."""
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
        self._follow(begin.epoch, begin.leader_id, now_ms)
        return self._answer(ErrorCode.none)

    def on_end_epoch(self, end: EndEpoch, now_ms: float) -> Answer:
        """The leader has given up: stand soon, the best successor first."""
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
        """To an announcement or a resignation."""
        if answer.epoch > self.epoch:
            self._follow(answer.epoch, answer.leader_id, now_ms)

    def _answer(self, error: ErrorCode, *, is_granted: bool = False) -> Answer:
        return Answer(error, self.epoch, self.leader_id, is_granted)

    # Replication

    def on_fetch(self, replica: Key, epoch: int, position: Position, now_ms: float) -> FetchAnswer:
        """A replica asks the leader for records behind its `position`: it has all before."""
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

    def hear(self, replica: Key, now_ms: float) -> None:
        """A replica asks the leader for a snapshot: it follows, and has nothing yet."""
        self._progress_of(self.as_listed(replica)).fetched_ms = now_ms

    def advance(self) -> None:
        """Of a leader: move the high watermark to what a majority has on its disks.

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
        """An answer to this node's fetch; whether what it says of the log is to be followed."""
        is_news = (answer.epoch, answer.leader_id) != (self.epoch, self.leader_id)
        if answer.error is not ErrorCode.none and not is_news:
            return False  # No sign that the leader still leads: an election goes on.
        self._follow(answer.epoch, answer.leader_id, now_ms)
        if (
            answer.error is not ErrorCode.none
            or answer.epoch != self.epoch
            or self.role is not Role.FOLLOWER
        ):
            return False
        self._has_fetched = True
        self._deadline_ms = now_ms + self._timeouts.fetch_ms + self._stagger_ms()
        if self.state.is_new and now_ms >= self._asked_ms + self._timeouts.election_ms:
            self._asked_ms = now_ms
            self._ask_for_votes(is_pre_vote=True)  # For their epochs.
        return True

    def on_leader_gone(self, node_id: int, now_ms: float) -> None:
        """Nobody listens any more where the leader was: stand soon, and let others stand."""
        if self.role is Role.FOLLOWER and self.leader_id == node_id:
            self._has_fetched = False
            soon_ms = now_ms + self._stagger_ms()
            self._deadline_ms = min(self._deadline_ms, soon_ms)

    def _stagger_ms(self) -> int:
        """Followers lose their leader at the same moment. Standing together would split the vote."""
        rank = sum(self.leader_id != node_id < self._me.node_id for node_id in self.voters)
        return rank * self._timeouts.election_ms // 5

    def learn_high_watermark(self, high_watermark: int) -> None:
        """The leader's, once this follower has appended what came with it."""
        if self._first_high_watermark is None:
            self._first_high_watermark = high_watermark
        end = self._log.end()
        if (
            self.state.is_new
            and end.epoch == self.epoch
            and end.offset >= high_watermark
            and self._heard >= {key.node_id for key in self._other_voters()}
        ):
            self._take_part()
        high_watermark = min(high_watermark, end.offset)
        if high_watermark > self.high_watermark:
            self.high_watermark = high_watermark

    # Voters that come and go

    def set_voters(self, voters: VoterList) -> None:
        """A record that names the voters was appended, or cut away so that another one counts."""
        former, self.voters = self.voters, {voter.node_id: voter for voter in voters.keys}
        self.voter_list = voters
        for key in self.voters.values():
            listed = Key(key.node_id)
            if former.get(key.node_id) == listed and listed in self.progress:
                self.progress.setdefault(key, self.progress[listed])
        self.advance()

    def with_voter(self, added: Key, now_ms: float) -> list[Key]:
        """The voters and one more, for a record that names them.

        Raises:
            KafkaError: it is one already, or is not there, or the voters cannot be changed now.
        """
        if added.node_id in self.voters:
            raise KafkaError(ErrorCode.duplicate_voter, f"node {added.node_id} votes already")
        progress = self.progress.get(added, Progress())
        if (
            min(progress.fetched_ms, progress.caught_up_ms)
            < now_ms - self._timeouts.check_quorum_ms
        ):
            message = f"node {added.node_id} does not follow the metadata, or is behind"
            raise KafkaError(ErrorCode.request_timed_out, message)
        voters = [self._named(key, now_ms) for key in self.voters.values()]
        return self._checked([*voters, added], now_ms)

    def without_voter(self, removed: Key, now_ms: float) -> list[Key]:
        """The voters but one, for a record that names them. Raises KafkaError as `with_voter`."""
        listed = self.as_listed(removed)
        if self.voters.get(removed.node_id) != listed:
            message = f"no voter has the number {removed.node_id} and that data folder"
            raise KafkaError(ErrorCode.voter_not_found, message)
        others = [self._named(key, now_ms) for key in self.voters.values() if key != listed]
        if not others:
            raise KafkaError(ErrorCode.invalid_request, "somebody has to keep the metadata")
        return self._checked(others, now_ms)

    def same_voters(self, now_ms: float) -> list[Key]:
        """The voters as they are, for a record that names them. Raises KafkaError as `with_voter`."""
        return self._checked([self._named(key, now_ms) for key in self.voters.values()], now_ms)

    def _named(self, key: Key, now_ms: float) -> Key:
        """A voter with its folder. Raises KafkaError: it is of a fixed list, and away."""
        if key == self.me:
            return self._me
        if key.directory_id is not None:
            return key
        progress = self._progress_of(key)
        is_away = progress.fetched_ms < now_ms - self._timeouts.check_quorum_ms
        if is_away or progress.directory_id is None:
            message = f"node {key.node_id} is away: the first change needs all that go on voting"
            raise KafkaError(ErrorCode.request_timed_out, message)
        return Key(key.node_id, progress.directory_id)

    def _checked(self, voters: list[Key], now_ms: float) -> list[Key]:
        """Voters that may take the place of those before.

        Two changes at once, or one by a leader whose own records do not count yet, could leave two
        majorities that do not meet. A list without a majority would never be committed, and stop all.
        """
        if self.role is not Role.LEADER:
            raise KafkaError(ErrorCode.not_leader_or_follower)
        if not self.may_change_voters:
            raise KafkaError(
                ErrorCode.request_timed_out, "another change of the voters is going on"
            )
        since_ms = now_ms - self._timeouts.check_quorum_ms
        present = [
            key
            for key in voters
            if key == self._me or self._progress_of(self.as_listed(key)).fetched_ms >= since_ms
        ]
        if len(present) < _majority_of(voters):
            message = "too few of the voters would be there: nothing could be decided any more"
            raise KafkaError(ErrorCode.invalid_request, message)
        return voters

    @property
    def may_change_voters(self) -> bool:
        """Whether the change before is committed, and something of this leader's own."""
        return self.high_watermark > self.epoch_start_offset and self._is_list_committed

    @property
    def _is_list_committed(self) -> bool:
        return self.high_watermark >= self.voter_list.end_offset

    @property
    def _is_dismissed(self) -> bool:
        """This leader has led until the record was committed that makes it a voter no more."""
        return not self.is_voter and self._is_list_committed

    @property
    def _may_stand(self) -> bool:
        """A voter may; and who was one, if nobody else has the record that says otherwise."""
        if self.is_voter or self._is_list_committed:
            return self.is_voter
        return self._me in self.voter_list.former or Key(self._me.node_id) in self.voter_list.former


def _majority_of(voters: Sized) -> int:
    return len(voters) // 2 + 1
