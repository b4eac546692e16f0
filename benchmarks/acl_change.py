"""`python -m benchmarks.acl_change`: how soon a change of the ACLs holds on three brokers.

The time runs from sending the change until each broker has told a user its new answer.
"""

from __future__ import annotations

import argparse
import statistics
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack, closing
from pathlib import Path

from flowlog.acls import CLUSTER_NAME, Acl, Operation, Pattern, Permission, Resource
from flowlog.client.acls import AclAdmin
from flowlog.client.settings import Address, ClientSettings
from flowlog.client.wire_client import WireClient
from flowlog.testing.cluster_process import ClusterProcess
from flowlog.wire import messages

LOGIN = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN"}
SETTINGS = {
    "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
    "sasl.enabled.mechanisms": "PLAIN",
    "sasl.mechanism.inter.broker.protocol": "PLAIN",
    "sasl.jaas.config": "org.apache.kafka.common.security.plain.PlainLoginModule required "
    'username="admin" password="admin" user_admin="admin" user_alice="alice";',
    "authorizer.class.name": "StandardAuthorizer",
    "super.users": "User:admin",
}


def _allowing(operation: Operation, resource: Resource, name: str) -> Acl:
    return Acl(resource, name, Pattern.LITERAL, "User:alice", "*", operation, Permission.ALLOW)


def measure(cluster: ClusterProcess, *, other_count: int, rounds: int) -> list[float]:
    """The seconds that each grant and each revocation took, beside so many other entries."""

    def settings(user: str) -> ClientSettings:
        login = {**LOGIN, "sasl.username": user, "sasl.password": user}
        return ClientSettings(cluster.bootstrap, login, timeout_s=60)

    right = _allowing(Operation.DESCRIBE, Resource.CLUSTER, CLUSTER_NAME)
    request = messages.describe_log_dirs.DescribeLogDirsRequest(topics=())
    addresses = [Address("127.0.0.1", broker.port) for broker in cluster.brokers.values()]
    times_s = []
    with ExitStack() as stack:
        admin = stack.enter_context(closing(AclAdmin(settings("admin"))))
        alice = stack.enter_context(closing(WireClient(settings("alice"))))
        admin.add([_allowing(Operation.READ, Resource.TOPIC, str(n)) for n in range(other_count)])
        for change, is_denied in [(admin.add, False), (admin.remove, True)] * rounds:
            started_s = time.perf_counter()
            change([right])
            for address in addresses:
                while is_denied != bool(alice.call(address, request, (3, 4)).error_code):
                    assert time.perf_counter() - started_s < 60, f"{address} has not followed"
            times_s.append(time.perf_counter() - started_s)
    return times_s


def main(arguments: Sequence[str] | None = None) -> None:
    """Print a table in Markdown."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="one round with few entries")
    is_quick = parser.parse_args(arguments).quick
    print("| other entries | median ms | slowest ms |\n|---|---|---|")
    with tempfile.TemporaryDirectory() as name, ClusterProcess(Path(name), SETTINGS) as cluster:
        for count in (10,) if is_quick else (10, 5_000):
            times_s = measure(cluster, other_count=count, rounds=1 if is_quick else 10)
            print(
                f"| {count} | {statistics.median(times_s) * 1e3:.0f} | {max(times_s) * 1e3:.0f} |"
            )


if __name__ == "__main__":
    main()
