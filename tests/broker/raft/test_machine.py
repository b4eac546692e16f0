"""The rules of `RaftMachine`, one at a time. The simulation checks safety, but not who waits how long."""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from uuid import UUID

import pytest
from kio.schema.errors import ErrorCode

from flowlog.broker.raft.machine import (
    EMPTY,
    LISTEN_MS,
    LOST,
    Answer,
    BeginEpoch,
    EndEpoch,
    FetchAnswer,
    Key,
    Message,
    Position,
    Progress,
    RaftMachine,
    Role,
    State,
    Vote,
    VoterList,
)
from flowlog.errors import KafkaError
from tests.broker.raft.world import MemoryLog

OK, FENCED = ErrorCode.none, ErrorCode.fenced_leader_epoch
END = Position(3, 2)
"""Where the log of `node` ends."""


def named(node_id: int) -> Key:
    return Key(node_id, UUID(int=100 + node_id))


def node(
    state: State,
    *,
    me: int = 1,
    voters: int = 3,
    epochs: tuple[int, ...] = (1, 3),
    draw: Callable[[int, int], int] = max,
) -> RaftMachine:
    """A node that starts at time 0 with a static voter list. Its timeouts are 250 ms, then 2 s."""
    log = MemoryLog()
    log.entries = [(epoch, 0) for epoch in epochs]
    log.sync()
    keys = tuple(map(Key, range(1, voters + 1)))
    return RaftMachine(named(me), VoterList(keys), log, state, now_ms=0, draw=draw)


def sent(machine: RaftMachine) -> dict[int, Message]:
    messages, machine.outbox = machine.outbox, []
    return dict(messages)


def respond(machine: RaftMachine, *node_ids: int, grants: bool, now_ms: int = 100) -> None:
    """These nodes respond to the machine's current vote request."""
    vote = Vote(machine.me, machine.epoch, END, machine.role is not Role.CANDIDATE)
    for node_id in node_ids:
        machine.on_vote_answer(node_id, vote, Answer(OK, vote.epoch, -1, grants), now_ms)


def leader(voters: int = 3) -> RaftMachine:
    """Node 1, elected at time 100 for epoch 4. Its log ends at offset 3, after a record of its own."""
    machine = node(State(4, voted=Key(1)), voters=voters)
    sent(machine)
    respond(machine, *range(2, voters + 1), grants=True)
    assert isinstance(machine._log, MemoryLog)
    machine._log.entries.append((4, 0))
    machine._log.sync()
    return machine


def catch_up(machine: RaftMachine, *node_ids: int, now_ms: int) -> None:
    for node_id in node_ids:
        assert machine.on_fetch(named(node_id), 4, Position(4, 3), now_ms) == FetchAnswer(OK)


def grants_pre_vote(machine: RaftMachine) -> bool:
    return machine.on_vote(Vote(Key(3), machine.epoch, Position(9, 9), True), 0).is_granted


def error_of(change: Callable[..., object], *arguments: object) -> ErrorCode:
    try:
        change(*arguments)
    except KafkaError as error:
        return error.error_code
    return OK


# Elections


@pytest.mark.parametrize(
    ("state", "role", "timer_ms"),
    [
        (State(4), Role.UNATTACHED, 100),
        (State(4, voted=Key(2)), Role.UNATTACHED, 100),
        (State(4, voted=Key(1)), Role.CANDIDATE, 1_000),
        (State(4, 1, Key(1)), Role.RESIGNED, 1_000),
        (State(4, 2), Role.FOLLOWER, 100),
    ],
)
def test_a_node_resumes_from_its_stored_state(state: State, role: Role, timer_ms: int) -> None:
    machine = node(state, draw=min)
    machine.on_timer(timer_ms - 1)
    assert (machine.state, machine.role, machine.next_timer_ms()) == (state, role, timer_ms)
    assert bool(sent(machine)) == (role is Role.CANDIDATE)


def test_an_election_has_a_pre_vote_and_a_vote() -> None:
    machine = node(State(3), voters=5)
    machine.on_timer(2_000)
    for state, is_pre_vote in (State(3), True), (State(4, voted=Key(1)), False):
        assert sent(machine) == {
            n: Vote(Key(1), state.epoch, END, is_pre_vote, Key(n)) for n in range(2, 6)
        }
        respond(machine, 2, 2, 9, grants=True)
        assert machine.state == state, "duplicates and non-voters do not count"
        respond(machine, 3, grants=True)
    assert (machine.state, machine.epoch_start_offset) == (State(4, 1, Key(1)), 2)
    assert sent(machine) == dict.fromkeys(range(2, 6), BeginEpoch(1, 4))


@pytest.mark.parametrize(("leader_id", "role"), [(-1, Role.UNATTACHED), (2, Role.FOLLOWER)])
def test_a_pre_vote_ends_once_it_cannot_be_won(leader_id: int, role: Role) -> None:
    machine = node(State(3, leader_id))
    for now_ms in 2_000, 9_000:
        machine.on_timer(now_ms)
        respond(machine, 2, 9, grants=False)
        assert machine.role is Role.PROSPECTIVE
        respond(machine, 3, grants=False)
        assert machine.role is role


def test_a_candidate_ignores_stale_votes_and_waits_out_rejections() -> None:
    machine = node(State(4, voted=Key(1)))
    for stale in Vote(Key(1), 3, END, False), Vote(Key(1), 4, END, True):
        machine.on_vote_answer(2, stale, Answer(OK, stale.epoch, -1, True), 0)
    respond(machine, 2, 3, grants=False)
    assert (machine.role, machine.epoch) == (Role.CANDIDATE, 4)
    machine.on_vote_answer(2, stale, Answer(FENCED, 5, 3), 0)
    assert (machine.role, machine.state) == (Role.FOLLOWER, State(5, 3))


@pytest.mark.parametrize(
    ("state", "log_end", "answer"),
    [
        (State(4), END, Answer(OK, 4, -1, True)),
        (State(4), Position(4, 1), Answer(OK, 4, -1, True)),
        (State(4), Position(3, 1), Answer(OK, 4, -1)),
        (State(4), Position(2, 9), Answer(OK, 4, -1)),
        (State(4, voted=Key(2)), END, Answer(OK, 4, -1, True)),
        (State(4, voted=Key(3)), END, Answer(OK, 4, -1)),
        (State(3, 3, Key(3)), END, Answer(OK, 4, -1, True)),
        (State(4, 3), END, Answer(OK, 4, 3)),
        (State(5, 3), END, Answer(FENCED, 5, 3)),
        (State(4, is_new=True), END, Answer(OK, 4, -1)),
    ],
)
def test_who_gets_a_vote(state: State, log_end: Position, answer: Answer) -> None:
    machine = node(state)
    machine.on_timer(2_000)
    assert machine.on_vote(Vote(Key(2), 4, log_end, False, named(1)), 2_500) == answer
    after = (State(4, voted=Key(2)), 4_500) if answer.is_granted else (state, 4_000)
    assert (machine.state, machine.next_timer_ms()) == after


def test_pre_votes_are_granted_only_without_a_live_leader() -> None:
    machine = node(State(4, 2))
    assert grants_pre_vote(machine)
    machine.on_fetched(Answer(OK, 4, 2), 0)
    machine.on_leader_gone(3, 0)
    assert not grants_pre_vote(machine)
    machine.on_leader_gone(2, 0)
    assert grants_pre_vote(machine)
    assert machine.state == State(4, 2)
    assert not grants_pre_vote(leader())


@pytest.mark.parametrize(
    ("leader_id", "has_fetched", "log_end", "timer_ms"),
    [
        (2, False, EMPTY, 50),
        (2, False, END, 250),
        (2, True, EMPTY, 2_000),
        (-1, False, EMPTY, 250),
    ],
)
def test_a_pre_vote_with_a_shorter_log_hastens_a_follower_that_lost_its_leader(
    leader_id: int, has_fetched: bool, log_end: Position, timer_ms: int
) -> None:
    machine = node(State(4, leader_id))
    if has_fetched:
        machine.on_fetched(Answer(OK, 4, 2), 0)
    machine.on_vote(Vote(Key(3), 4, log_end, True), 50)
    assert machine.next_timer_ms() == timer_ms


@pytest.mark.parametrize(("me", "delay_ms"), [(1, 0), (3, 200), (5, 600)])
def test_followers_time_out_in_the_order_of_their_ids(me: int, delay_ms: int) -> None:
    machine = node(State(4, 2), me=me, voters=5)
    machine.on_fetched(Answer(OK, 4, 2), 10)
    assert machine.next_timer_ms() == 2_010 + delay_ms
    for now_ms in 20, 30:
        machine.on_leader_gone(2, now_ms)
        assert machine.next_timer_ms() == 20 + delay_ms


@pytest.mark.parametrize(
    ("successors", "delay_ms"),
    [([1, 3], 0), ([3, 1], 500), ([3, 4, 5, 6, 7, 8, 1], 2_500), ([3], 0)],
)
def test_successors_of_a_resigned_leader_take_turns(successors: list[int], delay_ms: int) -> None:
    machine = node(State(4, 2))
    machine.on_fetched(Answer(OK, 4, 2), 0)
    assert machine.on_end_epoch(EndEpoch(2, 4, tuple(map(Key, successors))), 10) == Answer(OK, 4, 2)
    assert machine.next_timer_ms() == 10 + delay_ms
    assert grants_pre_vote(machine)


@pytest.mark.parametrize(
    ("epoch", "leader_id", "state", "role"),
    [
        (3, 2, State(4, -1, Key(1)), Role.CANDIDATE),
        (4, 1, State(4, -1, Key(1)), Role.CANDIDATE),
        (4, 2, State(4, 2, Key(1)), Role.FOLLOWER),
        (5, 2, State(5, 2), Role.FOLLOWER),
        (5, 1, State(5), Role.UNATTACHED),
    ],
)
def test_any_message_can_reveal_the_leader(
    epoch: int, leader_id: int, state: State, role: Role
) -> None:
    machines = [node(State(4, voted=Key(1))) for _ in range(4)]
    answer = Answer(FENCED if epoch < 4 else OK, state.epoch, state.leader_id)
    assert machines[0].on_begin_epoch(BeginEpoch(leader_id, epoch), 0) == answer
    assert machines[1].on_end_epoch(EndEpoch(leader_id, epoch, ()), 0) == answer
    assert machines[2].on_fetched(Answer(OK, epoch, leader_id), 0) == (role is Role.FOLLOWER)
    assert not machines[3].on_fetched(Answer(FENCED, epoch, leader_id), 0)
    assert {(machine.state, machine.role) for machine in machines} == {(state, role)}


def test_a_follower_ignores_errors_and_earlier_leaders() -> None:
    machine = node(State(4, 2))
    assert not machine.on_fetched(Answer(OK, 3, 3), 50)
    assert not machine.on_fetched(Answer(ErrorCode.not_leader_or_follower, 4, 2), 50)
    machine.resign(50)
    assert (machine.role, machine.next_timer_ms()) == (Role.FOLLOWER, 250)


# Leading


def test_a_leader_announces_itself_to_voters_that_do_not_fetch() -> None:
    machine = leader()
    sent(machine)
    catch_up(machine, 2, now_ms=600)
    for due_ms, node_id in (1_100, 3), (1_600, 2), (2_100, 3):
        assert machine.next_timer_ms() == due_ms
        machine.on_timer(due_ms)
        assert sent(machine) == {node_id: BeginEpoch(1, 4)}
    machine.on_answer(Answer(FENCED, 5, 3), 2_200)
    assert (machine.role, machine.state) == (Role.FOLLOWER, State(5, 3))


@pytest.mark.parametrize(
    ("last_contact_ms", "end_ms"), [([], 3_300), ([900], 3_300), ([500, 900, 700], 3_700)]
)
def test_a_leader_resigns_when_a_majority_is_silent(
    last_contact_ms: list[int], end_ms: int
) -> None:
    """The vote took 100 ms, so the first fetches may take 200 ms longer."""
    machine = leader(voters=5)
    for node_id, now_ms in enumerate(last_contact_ms, 2):
        machine.note_alive(named(node_id), now_ms)
    machine.on_timer(end_ms - 1)
    assert (machine.role, machine.next_timer_ms()) == (Role.LEADER, end_ms)
    machine.on_timer(end_ms)
    assert machine.role is Role.RESIGNED
    machine.on_timer(end_ms + 2_000)
    assert (machine.role, machine.state) == (Role.UNATTACHED, State(5))


def campaign(machine: RaftMachine) -> int:
    """Let the timer expire, and win the pre-vote at once; return that time."""
    now_ms = int(machine.next_timer_ms())
    machine.on_timer(now_ms)
    respond(machine, 2, grants=True, now_ms=now_ms)
    assert machine.role is Role.CANDIDATE
    return now_ms


def test_a_candidate_waits_longer_each_time_that_no_voter_responds() -> None:
    machine = node(State(3))
    for wait_ms in 2_000, 6_000, 12_000, 12_000:
        since_ms = campaign(machine)
        assert machine.next_timer_ms() - since_ms == wait_ms
    machine.on_begin_epoch(BeginEpoch(2, machine.epoch), since_ms)
    since_ms = campaign(machine)
    assert machine.next_timer_ms() - since_ms == 2_000


def test_a_split_vote_does_not_slow_the_next_election_down() -> None:
    machine = node(State(3))
    respond(machine, 2, grants=False, now_ms=campaign(machine))
    since_ms = campaign(machine)
    assert machine.next_timer_ms() - since_ms == 2_000


@pytest.mark.parametrize(("took_ms", "end_ms"), [(1_500, 6_500), (60_000, 72_000)])
def test_a_voter_with_a_slow_disk_gives_the_candidate_time_for_a_slow_write(
    took_ms: int, end_ms: int
) -> None:
    machine = node(State(3))
    assert machine.on_vote(Vote(Key(2), 4, END, False), 0).is_granted
    machine.on_stored(took_ms)
    assert machine.next_timer_ms() == end_ms


def test_a_resigning_leader_prefers_the_longest_log() -> None:
    machine = leader()
    catch_up(machine, 3, now_ms=200)
    machine.resign(300)
    assert sent(machine) == dict.fromkeys((2, 3), EndEpoch(1, 4, (Key(3), Key(2))))
    assert machine.on_fetch(Key(2), 4, END, 400).error is ErrorCode.not_leader_or_follower


@pytest.mark.parametrize(
    ("epoch", "position", "answer"),
    [
        (3, END, FetchAnswer(FENCED)),
        (5, END, FetchAnswer(ErrorCode.unknown_leader_epoch)),
        (4, Position(3, 3), FetchAnswer(OK, END)),
        (4, Position(2, 1), FetchAnswer(OK, Position(1, 1))),
    ],
)
def test_a_rejected_fetch_acknowledges_nothing(
    epoch: int, position: Position, answer: FetchAnswer
) -> None:
    machine = leader()
    assert machine.on_fetch(named(2), epoch, position, 200) == answer
    assert machine.progress[Key(2)] == Progress(notified_ms=100)


def test_only_voters_with_their_data_commit_records() -> None:
    machine = leader()
    for replica in named(9), Key(2, LOST):
        machine.on_fetch(replica, 4, Position(4, 3), 200)
    assert (machine.high_watermark, machine.may_change_voters) == (-1, False)
    catch_up(machine, 2, now_ms=300)
    machine.on_fetch(named(2), 4, END, 400)  # a delayed request
    assert machine.high_watermark == 3
    assert machine.progress[Key(2)] == Progress(named(2).directory_id, 3, 400, 300, 100)


# Following


def test_catching_up_needs_the_first_high_watermark_and_a_record_of_the_epoch() -> None:
    machine = node(State(3, 2))
    assert not machine.has_caught_up(END)
    for high_watermark in 5, 9, 1:
        machine.learn_high_watermark(high_watermark)
    assert machine.high_watermark == END.offset
    assert machine.has_caught_up(Position(3, 5))
    assert not machine.has_caught_up(Position(3, 4))
    assert not machine.has_caught_up(Position(2, 5))


@pytest.mark.parametrize(
    ("epoch", "high_watermark", "heard", "counts"),
    [(3, 2, [2, 3], True), (4, 2, [2, 3], False), (3, 3, [2, 3], False), (3, 2, [2], False)],
)
def test_a_new_node_counts_once_it_has_all_records_and_has_heard_all_voters(
    epoch: int, high_watermark: int, heard: list[int], counts: bool
) -> None:
    machine = node(State(epoch, 2, is_new=True))
    respond(machine, *heard, grants=False)
    machine.learn_high_watermark(high_watermark)
    assert machine.state.is_new != counts


@pytest.mark.parametrize("is_new", [True, False])
def test_a_new_follower_asks_for_the_epochs_once_a_second(is_new: bool) -> None:
    machine = node(State(3, 2, is_new=is_new))
    for now_ms, asks in (0, is_new), (999, False), (1_000, is_new):
        machine.on_fetched(Answer(OK, 3, 2), now_ms)
        assert sent(machine) == {n: Vote(Key(1), 3, END, True, Key(n)) for n in (2, 3) if asks}


@pytest.mark.parametrize(
    ("epochs", "after"), [((), State(1, voted=Key(1))), ((1,), State(is_new=True))]
)
def test_a_new_node_is_a_candidate_only_if_all_logs_are_empty(
    epochs: tuple[int, ...], after: State
) -> None:
    machine = node(State(is_new=True), epochs=epochs)
    machine.on_timer(2_000)
    respond(machine, 2, grants=True)
    assert machine.role is Role.PROSPECTIVE
    respond(machine, 3, grants=True)
    assert machine.state == after


# Copied folders


def test_a_copy_votes_only_for_the_longest_of_all_logs() -> None:
    machine = node(State(3, is_copy=True))
    longer = Position(3, 5)

    def grants(node_id: int, log_end: Position, *, is_pre_vote: bool = True) -> bool:
        return machine.on_vote(Vote(Key(node_id), 4, log_end, is_pre_vote), 0).is_granted

    assert not grants(2, END), "node 3 has not reported its log"
    assert grants(3, longer)
    assert not grants(2, END)
    assert grants(3, longer, is_pre_vote=False)
    assert machine.state == State(4, voted=Key(3), is_copy=True), "it still lacks records"


def test_a_copy_that_knows_no_other_log_needs_all_pre_votes() -> None:
    machine = node(State(3, voted=Key(1), is_copy=True))
    assert not sent(machine), "it may have won that election already"
    machine.on_timer(2_000)
    respond(machine, 2, grants=True)
    assert machine.role is Role.PROSPECTIVE
    respond(machine, 3, grants=True)
    assert machine.state == State(4, voted=Key(1))


@pytest.mark.parametrize("message", [None, Vote(Key(2), 4, Position(4, 9), True), BeginEpoch(2, 4)])
def test_a_copy_of_an_only_voter_leads_if_no_other_voter_calls(message: Message | None) -> None:
    machine = node(State(3, 1, is_copy=True), voters=1)
    machine.on_timer(LISTEN_MS - 1)
    if isinstance(message, Vote):
        assert not machine.on_vote(message, LISTEN_MS - 1).is_granted
    elif isinstance(message, BeginEpoch):
        machine.on_begin_epoch(message, LISTEN_MS - 1)
    for now_ms in range(LISTEN_MS, 60_000, 1_000):
        machine.on_timer(now_ms)
    assert machine.is_leader == (message is None)


@pytest.mark.parametrize("message", [Vote(Key(2), 3, Position(2, 1), True), BeginEpoch(2, 2)])
def test_a_copy_of_an_only_voter_leads_though_a_removed_voter_calls(message: Message) -> None:
    machine = node(State(3, 1, is_copy=True), voters=1)
    if isinstance(message, Vote):
        machine.on_vote(message, 0)
    elif isinstance(message, BeginEpoch):
        machine.on_begin_epoch(message, 0)
    machine.on_timer(LISTEN_MS)
    assert machine.is_leader


# Voter changes


@pytest.mark.parametrize(("former", "timer_ms"), [(Key(1), 250), (named(1), 250), (Key(3), inf)])
def test_a_removed_voter_may_be_elected_until_its_removal_commits(
    former: Key, timer_ms: float
) -> None:
    machine = node(State(3, 2))
    machine.set_voters(VoterList((named(2),), 2, (former, named(2))))
    machine.learn_high_watermark(1)
    assert machine.next_timer_ms() == timer_ms
    machine.learn_high_watermark(2)
    machine.on_timer(9_000)
    assert (machine.role, machine.next_timer_ms()) == (Role.FOLLOWER, inf)


def test_progress_is_kept_when_the_static_list_is_replaced() -> None:
    machine = leader(voters=4)
    catch_up(machine, 2, now_ms=200)
    assert machine.high_watermark == -1
    machine.set_voters(VoterList((named(1), named(2), named(3)), 3))
    assert machine.high_watermark == 3


def test_a_voter_change_needs_recent_fetches() -> None:
    machine = leader()
    catch_up(machine, 2, 3, 4, now_ms=200)
    assert machine.with_voter(named(4), 3_200) == [named(n) for n in (1, 2, 3, 4)]
    assert error_of(machine.same_voters, 3_201) is ErrorCode.request_timed_out
    catch_up(machine, 2, 3, now_ms=3_000)
    assert error_of(machine.with_voter, named(4), 3_201) is ErrorCode.request_timed_out
    assert error_of(machine.with_voter, named(3), 3_201) is ErrorCode.duplicate_voter
    machine.resign(3_201)
    assert error_of(machine.same_voters, 3_201) is ErrorCode.not_leader_or_follower


def test_the_last_voter_elects_itself_and_cannot_be_removed() -> None:
    machine = node(State(3, 2))
    machine.set_voters(VoterList((named(1),), 2))
    machine.on_timer(2_000)
    assert (machine.role, machine.next_timer_ms()) == (Role.LEADER, inf)
    assert error_of(machine.without_voter, named(1), 2_000) is ErrorCode.invalid_request


def test_a_new_leader_reports_no_high_watermark_until_its_own_record_is_committed() -> None:
    machine = leader()
    machine.high_watermark = 1  # What it knew as a follower; others may know more.
    assert machine.reported_high_watermark == -1
    catch_up(machine, 2, now_ms=100)
    assert machine.reported_high_watermark == 3
