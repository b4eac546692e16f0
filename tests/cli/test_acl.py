"""`flowlog acl`. `tests/e2e/test_kafka_authorization.py` runs the same story on Apache Kafka."""

from __future__ import annotations

import json
import re

import pytest
from confluent_kafka import admin

import flowlog as fl
from flowlog.streams.control.resources.app_acls import covering_prefix
from tests.broker.gate.users import GUARDED

APP = """
import flowlog as fl

app = fl.App("shop", version=2)
orders = app.topic("orders", value=int)
app.topic("shop-own", value=int)
app.topics_matching("clicks-.*", value=int).to(orders)
app.topics_matching("a|b", value=int).to(orders)


@app.stream(orders, on_error=fl.dlq("failed"))
def check(order: int) -> None: ...
"""


@pytest.fixture(scope="module")
def guarded():
    with fl.Broker(properties=GUARDED) as broker:
        yield broker


def commands(run, bootstrap):
    """Runs `flowlog acl LINE`; returns its rows as text, or its errors."""

    def acl(line, code=0):
        ended, out, err = run("-b", bootstrap, "-o", "json", "acl", *line.split())
        assert ended == code, err
        acl.notes = err
        return [" ".join(map(str, row.values())) for row in json.loads(out)] if out else err

    return acl


@pytest.fixture
def acl(run, guarded):
    return commands(run, guarded.bootstrap)


def add_check_list_and_remove(acl, settle=lambda count: None):
    reading = "Allow User:alice * Read Topic Prefixed shop-"
    denial = "Deny User:* 0:0:0:0:0:0:0:1 All Topic Literal shop-pay"
    in_group = "Allow User:alice * Read Group Literal g"
    assert acl("add -u alice --operation read --topic shop- --prefix") == [reading]
    assert acl("add -u * --operation All -t shop-pay --deny --host ::1") == [denial]
    acl("add -u User:alice --operation Read -g g")
    settle(3)
    assert acl("list -u alice") == [reading, denial, in_group]
    assert acl("list -t shop-orders") == [reading]
    assert acl("list -u bob") == [denial]

    assert acl("check -u alice --operation Describe -t shop-pay") == [
        "True Describe Topic shop-pay Allow User:alice from * to Read Topic:PREFIXED:shop-"
    ]
    assert "--host" in acl.notes
    assert "Deny User:*" in acl("check -u alice --operation Read -t shop-pay --host ::1", 1)[0]
    assert acl("check -u bob --operation Read -g g", 1) == ["False Read Group g no ACL allows it"]

    assert "ACL_NOT_FOUND" in acl("remove -t shop- -y", 1)
    assert "CONFIRMATION_NEEDED" in acl("remove -u alice", 1)
    assert acl("remove -u alice -y") == [reading, in_group]
    assert "ACL_NOT_FOUND" in acl("remove -t shop-pay -y", 1), "a denial goes only with --deny"
    assert acl("remove -t shop-pay --deny --host ::1 -y") == [denial]
    settle(0)
    assert acl("list -u alice") == []


def test_add_check_list_and_remove(acl):
    add_check_list_and_remove(acl)


def test_librdkafkas_admin_client_manages_the_same_entries(acl, guarded):
    client = admin.AdminClient({"bootstrap.servers": guarded.bootstrap})
    binding = admin.AclBinding("TOPIC", "logs-", "PREFIXED", "User:carol", "*", "READ", "ALLOW")
    wanted = admin.AclBindingFilter("ANY", "logs-eu", "MATCH", None, None, "ANY", "ANY")
    client.create_acls([binding])[binding].result(60)
    assert acl("list -u carol") == ["Allow User:carol * Read Topic Prefixed logs-"]
    assert client.describe_acls(wanted).result(60) == [binding]
    assert client.delete_acls([wanted])[wanted].result(60) == [binding]
    assert acl("list -u carol") == []


def test_check_knows_the_super_users(acl):
    rows = acl("check -u ANONYMOUS --operation All --transactional-id x")
    assert len(rows) == 3
    assert all(row.endswith("a super user") for row in rows)


@pytest.mark.parametrize(
    ("line", "complaint"),
    [
        ("add -u a --operation Read", "give --topic"),
        ("add -u a --operation Write -g g", "Group has no operation Write"),
        ("add -u a --operation Read -t shop-*", "--prefix"),
        ("add -u a --operation Read -g shop-* --deny", "--prefix"),
        ("add -u a --operation Read -t * --prefix", "--prefix"),
        ("add -u a --operation Read -t t --host 10.0.0.0/8", "not an IP address"),
        ("add -u User: --operation Read -t t", "empty"),
        ("remove -y", "give --user"),
        ("grant-app shop -u a -t *", "not allowed"),
    ],
)
def test_what_would_not_do_what_it_seems_to_is_refused(acl, line, complaint):
    assert complaint in acl(line, 2)


def test_a_cluster_without_an_authorizer_says_so(run, flowlog_broker):
    acl = commands(run, flowlog_broker.bootstrap)
    for line in "list", "add -u a --operation Read -t t":
        assert "NO_AUTHORIZER" in acl(line, 1)


def test_an_app_is_granted_what_its_code_names(acl, run, guarded, tmp_path):
    (file := tmp_path / "granted_shop.py").write_text(APP)
    assert run("-b", guarded.bootstrap, "topics", "create", "orders")[0] == 0
    planned = acl(f"grant-app {file} -u shop --dry-run")
    assert "/a|b/" in acl.notes
    assert acl("list -u shop") == []
    assert acl(f"grant-app {file} -u shop") == planned == acl("list -u shop")
    assert {row.removeprefix("Allow User:shop * ") for row in planned} == {
        *(f"{one} Topic Literal orders" for one in ("Read", "Write", "DescribeConfigs")),
        *(f"{one} Topic Literal failed" for one in ("Read", "Write", "DescribeConfigs", "Create")),
        *(f"{one} Topic Literal failed" for one in ("Delete", "AlterConfigs")),
        *(f"{one} Topic Prefixed clicks-" for one in ("Read", "DescribeConfigs")),
        *(f"All {one} Prefixed shop{end}" for one in ("Topic", "TransactionalId") for end in "-."),
        "All Group Literal shop",
        "All Group Prefixed shop.",
    }


@pytest.mark.parametrize(
    ("regex", "prefix"),
    [
        ("clicks-.*", "clicks-"),
        (r"^a\.b.+$", "a.b"),
        *(
            (wider, None)
            for wider in (".*", "a.b.*", "ab?.*", "ab*.*", "a.*|b", "a.*-eu", "(?i)a.*")
        ),
    ],
)
def test_a_pattern_is_granted_only_if_a_prefix_means_the_same(regex, prefix):
    assert covering_prefix(re.compile(regex)) == prefix


def test_grant_dlq_opens_the_dead_letter_topics_of_the_code_and_no_input(acl, tmp_path):
    (file := tmp_path / "failing_shop.py").write_text(APP)
    rows = acl(f"grant-dlq {file} -u sam -t older --dry-run")
    topics = "failed", "older", "shop-dlq", "shop-dlq-replays", "shop.versions"
    assert "Allow User:sam * Describe Topic Literal orders" in rows
    assert [row for row in rows if "Describe" not in row] == [
        f"Allow User:sam * Read Topic Literal {topic}" for topic in topics
    ]
