"""Repeats a check while the deployment is behind or does not answer. An assertion ends that."""

import sqlite3
import time

import httpx
from confluent_kafka import KafkaException

from flowlog.client.errors import ClientError
from tests.drill.shell import PATIENCE_S, report
from tests.waiting import Deadline

RETRY_S = 0.5
REPORT_S = 15
NO_ANSWER = ClientError, KafkaException, httpx.TransportError, sqlite3.OperationalError


class NotYetError(Exception):
    """The deployment may still get there."""


def expect(condition, otherwise):
    if not condition:
        raise NotYetError(otherwise)


def eventually(check, deployment, *arguments):
    deadline, reported_s = Deadline(PATIENCE_S), time.monotonic()
    while True:
        deployment.shell.check_servers()
        try:
            return check(deployment, *arguments)
        except (NotYetError, *NO_ANSWER) as error:
            if deadline.has_passed():
                raise
            if time.monotonic() > reported_s + REPORT_S:
                reported_s = time.monotonic()
                report(f"  waiting: {str(error)[:300]}")
        time.sleep(RETRY_S)
