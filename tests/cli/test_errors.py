"""`flowlog errors`, and how a printed error leads to it."""

import io
import json

import pytest

from flowlog.cli.common.exits import report
from flowlog.error_catalogue import KAFKA_CAUSE, entries
from flowlog.errors import FlowlogError


@pytest.mark.parametrize("typed", ["NOT_OWNER", "not-owner", " Not Owner ", "error[NOT_OWNER]: x"])
def test_a_code_is_explained_however_it_is_typed(run, typed):
    code, out, _err = run("errors", typed)
    entry = entries()["NOT_OWNER"]
    assert code == 0
    assert " ".join(out.split()) == f"NOT_OWNER cause: {entry.cause} remedy: {entry.remedy}"


def test_every_listed_code_can_be_looked_up(run):
    listed = json.loads(run("errors", "-o", "json")[1])
    assert [row["code"] for row in listed] == list(entries())
    for row in listed:
        assert json.loads(run("errors", row["code"], "-o", "json")[1]) == row


@pytest.mark.parametrize(
    ("typed", "cause"),
    [
        ("not_leader_or_follower", KAFKA_CAUSE),
        ("QUEUE_FULL", KAFKA_CAUSE),
        ("http_400", entries()["HTTP_nnn"].cause),
    ],
    ids=["protocol", "librdkafka", "http"],
)
def test_a_code_that_is_passed_on_gets_the_general_answer(run, typed, cause):
    answer = json.loads(run("errors", typed, "-o", "json")[1])
    assert (answer["code"], answer["cause"]) == (typed.upper(), cause)


@pytest.mark.parametrize(
    ("typed", "hint"),
    [("ofsets_moved", "did you mean OFFSETS_MOVED"), ("upgrade", "UPGRADE_BLOCKED or UPGRADE_INT")],
)
def test_a_near_miss_gets_suggestions(run, typed, hint):
    code, out, err = run("errors", typed)
    assert (code, out) == (2, "")
    assert hint in err


@pytest.mark.parametrize("typed", ["", "zzz"])
def test_an_unknown_code_leads_to_the_list(run, typed):
    assert run("errors", typed) == (
        2,
        "",
        f"error[USAGE]: no error code {typed.upper()!r}\ntry: flowlog errors\n",
    )


@pytest.mark.parametrize(
    ("code", "is_terminal", "more"),
    [
        ("STORAGE", True, ["help: flowlog errors STORAGE"]),
        ("STORAGE", False, []),
        ("USAGE", True, []),
    ],
)
def test_only_a_person_is_told_where_to_read_more(code, is_terminal, more):
    stream = io.StringIO()
    stream.isatty = lambda: is_terminal
    report(FlowlogError("x", code=code), stream=stream)
    assert stream.getvalue().splitlines() == [f"error[{code}]: x", *more]
