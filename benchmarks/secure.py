"""`--secure`: the loads use a listener with TLS, a login and ACLs, set up alike on every server.

The login is PLAIN, which needs no preparation; the mechanism plays no part once a client is in.
"""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final

from confluent_kafka import admin as kafka_admin

from benchmarks.servers import Server
from flowlog.base.ports import free_port
from flowlog.security.authority import Authority

USER, PASSWORD = "bench", "bench-secret"
RESOURCES: Final = (kafka_admin.ResourceType.TOPIC, kafka_admin.ResourceType.GROUP)

_secured: Final[dict[int, dict[str, str]]] = {}


def client_settings(port: int) -> dict[str, str]:
    """librdkafka's settings for the listener on this port."""
    return {"bootstrap.servers": f"127.0.0.1:{port}", **_secured.get(port, {})}


class SecuredServer:
    """A server with a second listener. Its first one stays open, for itself and for the set-up."""

    def __init__(self, make: Callable[[Mapping[str, str]], Server], port: int, *more: str) -> None:
        """`make` takes settings. The server listens on `port` and on the `more` that it needs."""
        self._folder = tempfile.TemporaryDirectory(prefix="flowlog-bench-")
        self.port = free_port()
        authority, key_store = Authority.create(), Path(self._folder.name, "node.pem")
        key_store.write_text(authority.issue("node", ["127.0.0.1"]))
        listeners = (f"PLAINTEXT://127.0.0.1:{port}", f"SASL_SSL://127.0.0.1:{self.port}", *more)
        self._server = make(
            {
                "listeners": ",".join(listeners),
                "advertised.listeners": ",".join(listeners),
                "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL,CONTROLLER:PLAINTEXT",
                "ssl.keystore.type": "PEM",
                "ssl.keystore.location": str(key_store),
                "sasl.enabled.mechanisms": "PLAIN",
                "listener.name.sasl_ssl.plain.sasl.jaas.config": "org.apache.kafka.common.security"
                f'.plain.PlainLoginModule required user_{USER}="{PASSWORD}";',
                "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
                "super.users": "User:ANONYMOUS",
            }
        )
        self.name = self._server.name
        _secured[self.port] = {
            "security.protocol": "SASL_SSL",
            "ssl.ca.pem": authority.pem,
            "sasl.mechanism": "PLAIN",
            "sasl.username": USER,
            "sasl.password": PASSWORD,
        }

    @property
    def pids(self) -> Sequence[int]:
        return self._server.pids

    def start(self) -> float:
        seconds = self._server.start()
        admin = kafka_admin.AdminClient({**client_settings(self._server.port), "log_level": 0})
        for done in admin.create_acls([_grant(kind) for kind in RESOURCES]).values():
            done.result(30)
        return seconds

    def stop(self) -> None:
        self._server.stop()

    def discard(self) -> None:
        self._server.discard()
        self._folder.cleanup()


def _grant(kind: kafka_admin.ResourceType) -> kafka_admin.AclBinding:
    return kafka_admin.AclBinding(
        kind,
        "*",
        kafka_admin.ResourcePatternType.LITERAL,
        f"User:{USER}",
        "*",
        kafka_admin.AclOperation.ALL,
        kafka_admin.AclPermissionType.ALLOW,
    )
