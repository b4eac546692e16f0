"""`flowlog quotas`. `tests/e2e/test_kafka_quotas.py` runs the same story on Apache Kafka."""

from __future__ import annotations

import json

import pytest

import flowlog as fl
from tests.waiting import wait_until


def set_list_and_remove(run, bootstrap):
    def quotas(line, code=0):
        ended, out, err = run("-b", bootstrap, "-o", "json", "quotas", *line.split())
        assert ended == code, err
        return [tuple(row.values()) for row in json.loads(out)] if out else err

    quotas("set --user User:bob producer_byte_rate=5MB request_percentage=0.04")
    quotas("set --user bob --default-client-id consumer_byte_rate=1KiB")
    quotas("set --ip 192.0.2.1 connection_creation_rate=5")
    of_address = (None, None, "192.0.2.1", "connection_creation_rate", 5)
    of_bob = [
        ("bob", None, None, "producer_byte_rate", 5_000_000),
        ("bob", None, None, "request_percentage", 0.04),
        ("bob", "<default>", None, "consumer_byte_rate", 1024),
    ]
    wait_until(lambda: quotas("list") == [of_address, *of_bob], what="the quotas")
    assert quotas("list --user bob") == of_bob
    assert "0.04" in run("-b", bootstrap, "quotas", "list")[1]
    assert "no consumer_byte_rate is set" in quotas("remove --user bob consumer_byte_rate", 1)
    quotas("remove --user bob request_percentage")
    quotas("remove --ip 192.0.2.1")
    wait_until(lambda: quotas("list") == [of_bob[0], of_bob[2]], what="the removal")


def test_set_list_and_remove(run):
    with fl.Broker() as broker:
        set_list_and_remove(run, broker.bootstrap)


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("set producer_byte_rate=1", "give --user"),
        ("remove", "give --user"),
        ("set --user * producer_byte_rate=1", "--default-user is for all"),
        ("set --user a --default-user producer_byte_rate=1", "not both"),
        ("set --user a --default-ip producer_byte_rate=1", "cannot be combined"),
        ("set --user a connection_creation_rate=1", "is no quota for user 'a'"),
        ("set --user a producer_byte_rate=0", "above 0"),
        ("set --user a producer_byte_rate=1Mb", "bits or bytes"),
        ("set --user a request_percentage=nan", "above 0"),
        ("set --user a request_percentage", "not a number"),
        ("set --user a request_percentage=1 request_percentage=2", "twice"),
    ],
)
def test_bad_input_is_explained(run, line, message):
    code, _, err = run("quotas", *line.split())
    assert code
    assert message in err
