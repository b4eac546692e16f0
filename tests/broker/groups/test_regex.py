"""A client's regular expression costs the broker a bounded number of steps, whatever it says."""

from __future__ import annotations

import random
import re
import subprocess
import sys
from uuid import UUID

import pytest
from kio.schema.errors import ErrorCode

from flowlog.broker import regex
from flowlog.broker.groups.consumer import draft
from flowlog.broker.groups.consumer.heartbeat import ConsumerHeartbeat
from flowlog.broker.groups.context import FixedTopics, Topic
from flowlog.broker.groups.modern_draft import HeartbeatResult
from flowlog.broker.regex import (
    MatchingTopics,
    Pattern,
    StepBudget,
    bounded_matcher,
)
from flowlog.errors import KafkaError

from .world import GROUP, World

TOO_COSTLY = [
    pytest.param("((((){1000}){1000}){1000}){1000}", id="repeats of nothing"),
    pytest.param("((((|){1000}){1000}){1000}){1000}", id="repeats of a choice of nothing"),
    pytest.param("((((^){1000}){1000}){1000}){1000}", id="repeats of a condition"),
    pytest.param("((((){0,1000}){0,1000}){0,1000}){0,1000}", id="optional repeats"),
    pytest.param("((((){1000,}){1000,}){1000,}){1000,}", id="repeats without an end"),
    pytest.param(r"((((\Q\E){1000}){1000}){1000}){1000}", id="repeats of an empty quotation"),
    pytest.param("((a{100}){100}){100}", id="repeats that multiply"),
    pytest.param("((a{11}){10}){10}", id="repeats that multiply to a little too many"),
    pytest.param("a{1001}", id="one repeat too many"),
    pytest.param("a?" * 20_000, id="length"),
    pytest.param(r"\pL{200}", id="instructions"),
]


@pytest.mark.parametrize("pattern", TOO_COSTLY)
def test_an_expression_that_costs_too_much_is_refused(pattern: str) -> None:
    with pytest.raises(ValueError, match=r"too (large|long)|repeat count"):
        Pattern(pattern)


@pytest.mark.parametrize(
    "pattern",
    ["a{0,1000}" * 5, "a{1000,}" * 5, "a?" * 5000, "(?i)" + r"\PL" * 65],
    ids=["counts", "open counts", "options", "classes"],
)
def test_what_is_slow_to_compile_does_not_reach_the_library(
    pattern: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(regex, "re2", None)
    with pytest.raises(ValueError, match="too large"):
        Pattern(pattern)


def test_deep_nesting_and_quoted_operators_are_harmless() -> None:
    assert Pattern("(" * 5000 + "a" + ")" * 5000).matches("a")
    assert Pattern(r"\Q" + r"{1000}\C" * 9 + r"\E\\C").matches(r"{1000}\C" * 9 + r"\C")


@pytest.mark.parametrize(
    ("pattern", "description"),
    [
        ("a(", "missing closing )"),
        ("[a", "missing closing ]"),
        ("*a", "missing argument to repetition operator"),
        ("a**", "invalid nested repetition operator"),
        ("a{2,1}", "invalid repeat count"),
        ("[z-a]", "invalid character class range"),
        (r"(a)\1", "invalid escape sequence"),
        (r"\C", "invalid escape sequence"),
        ("(?=a)", "invalid or unsupported Perl syntax"),
        ("(?P<>a)", "invalid named capture"),
        ("a\\", "trailing backslash at end of expression"),
    ],
)
def test_errors_are_those_of_apache_kafka_and_are_not_logged(
    pattern: str, description: str, capfd: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(ValueError, match=f"^{re.escape(description)}$"):
        Pattern(pattern)
    assert not capfd.readouterr().err


def test_a_transactional_id_is_matched_by_its_characters() -> None:
    assert Pattern(r"zo.-\pL").matches("zoë-ß")
    assert not Pattern("zo..").matches("zoë")


def test_a_broker_starts_without_the_library() -> None:
    code = "import sys, flowlog.broker.main, flowlog.broker.regex; sys.exit('re2' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 0


def test_nested_repeats_within_the_limit_match_as_ever() -> None:
    assert Pattern("((ab){5}){10}").matches("ab" * 50)
    assert not Pattern("((ab){5}){10}").matches("ab" * 49)


def random_pattern(rng: random.Random, depth: int = 0) -> str:
    """Any mixture of what is in the syntax, with a taste for what is expensive."""
    if depth > 6 or rng.random() < 0.2:
        return rng.choice(["a", "b", ".", "[ab]", "[^a]", r"\b", r"\w", "^", "$", "", "ab", r"\B"])
    inner = [random_pattern(rng, depth + 1) for _ in range(rng.randint(1, 3))]
    body = rng.choice(["", "|"]).join(inner)
    repeat = rng.choice(["", "", "*", "+", "?", "{3}", "{0,9}", "{2,}", "{50}", "{1000}"])
    return f"(?:{body}){repeat}"


@pytest.mark.parametrize("seed", range(8))
def test_it_matches_what_pythons_expressions_match(seed: int) -> None:
    rng = random.Random(seed)
    names = ["".join(rng.choices("ab", k=rng.randint(1, 4))) for _ in range(20)]
    for _ in range(60):
        text = random_pattern(rng, depth=5).replace("{1000}", "{2}").replace("{50}", "{3}")
        pattern = Pattern(text)
        for name in names:
            assert pattern.matches(name) == bool(re.fullmatch(text, name)), (text, name)


@pytest.mark.parametrize("text", [r"[\x00-a]", "[a-a]", "[-a]", "[a-]", "[]a]", "[^b-z]"])
def test_classes_have_both_ends_of_their_ranges(text: str) -> None:
    assert Pattern(text).matches("a")
    assert not Pattern(text).matches("b")


def test_many_topics_and_a_large_automaton_are_matched_bit_by_bit() -> None:
    rng = random.Random(1)
    names = frozenset("".join(rng.choices("ab", k=249)) for _ in range(30))
    text = "(a|b)*a(a|b){200}"  # as many states as there are ways to choose 200 characters
    matching = MatchingTopics(text)
    most_in_a_name = Pattern(text).steps("a" * 249)
    found = None
    calls = 0
    while found is None:
        budget = StepBudget(100_000)
        found = matching.among(names, budget)
        assert budget.left > -most_in_a_name
        calls += 1
        assert calls < 1000, "it does not come to an end"
    assert calls > 1
    assert found == {name for name in names if re.fullmatch(text, name)}


def test_names_that_were_matched_before_are_not_matched_again() -> None:
    matching = MatchingTopics("a.*")
    old = frozenset(f"a{i}" for i in range(1000))
    assert matching.among(old, StepBudget(1_000_000)) == old

    budget = StepBudget(2_000)  # not enough for all
    assert matching.among((old | {"ab", "b"}) - {"a7"}, budget) == (old | {"ab"}) - {"a7"}


@pytest.mark.parametrize(
    "names",
    [
        pytest.param(["a" * 32_767], id="one long name"),
        pytest.param(["a" * 200 + str(i) for i in range(10_000)], id="many names"),
    ],
)
def test_a_matcher_gives_up_where_names_and_expression_cost_too_much(names: list[str]) -> None:
    budget = StepBudget(100_000)
    matches = bounded_matcher("(a|b)*a(a|b){200}", budget)
    with pytest.raises(ValueError, match="too large for"):
        list(map(matches, names))
    assert budget.left >= 0


def test_the_limits_are_those_of_re2() -> None:
    assert Pattern("a{1000}").matches("a" * 1000)


def test_a_member_gets_its_topics_over_several_heartbeats_where_matching_them_takes_long(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(draft, "MATCHING_STEPS_MAX", 5_000)
    topics = [Topic(f"logs-{i}", UUID(int=i + 1), 1) for i in range(50)]
    world = World(topics=FixedTopics([*topics, Topic("other", UUID(int=99), 1)]))
    epoch, told, heartbeats = 0, frozenset[UUID](), 0

    def beat() -> None:
        nonlocal epoch, told, heartbeats
        joins = epoch == 0
        request = ConsumerHeartbeat(
            GROUP,
            "m",
            epoch,
            "client",
            "/host",
            rebalance_timeout_ms=1000 if joins else -1,
            regex="logs-.*" if joins else None,
            owned={topic_id: {0} for topic_id in told},
        )
        answer = world.write(world.shard.consumer_heartbeat(request, world.now))
        assert isinstance(answer, HeartbeatResult)
        assert answer.error is ErrorCode.none
        epoch = answer.member_epoch
        told = told if answer.assignment is None else frozenset(answer.assignment)
        heartbeats += 1

    beat()
    assert not told
    while len(told) < len(topics):
        beat()
        assert heartbeats < 50
    assert told == {topic.topic_id for topic in topics}


def test_a_member_whose_stored_expression_is_no_longer_accepted_is_told(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = World(topics=FixedTopics([Topic("logs", UUID(int=1), 1)]))

    def beat(member: str, epoch: int, text: str | None) -> HeartbeatResult:
        request = ConsumerHeartbeat(
            GROUP, member, epoch, "client", "/host", rebalance_timeout_ms=1000, regex=text, owned={}
        )
        answer = world.write(world.shard.consumer_heartbeat(request, world.now))
        assert isinstance(answer, HeartbeatResult)
        return answer

    epoch = beat("old", 0, "logs-.*").member_epoch
    monkeypatch.setattr(regex, "LENGTH_MAX", 5)
    regex.cached_pattern.cache_clear()
    assert MatchingTopics("logs-.*").among(frozenset({"logs-a"}), StepBudget(10**6)) is None
    assert beat("new", 0, "logs").error is ErrorCode.none
    with pytest.raises(KafkaError, match="not a valid regular expression"):
        beat("old", epoch, None)
