"""Certificates, users and tokens for tests, and the settings of brokers and clients that use them.

keys = Keys(tmp_path)
with Broker(properties=keys.broker()) as broker:
    Producer({"bootstrap.servers": broker.bootstrap, **keys.client("PLAIN")})
with secured_cluster(tmp_path, keys) as cluster: ...
"""

from __future__ import annotations

import json
import os
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from joserfc import jwt
from joserfc.jwk import ECKey

from flowlog.base.ports import free_ports
from flowlog.security.authority import Authority
from flowlog.security.sasl import MECHANISMS
from flowlog.security.scram import SCRAMS, initial_user_line
from flowlog.testing.cluster_process import ClusterProcess

HOSTS = ("localhost", "127.0.0.1")
PASSWORDS = {"admin": "admin-secret", "alice": "alice-secret", "bob": "bob-secret"}
NODE_USER, NODE_PASSWORD = "broker", "broker-secret"
ISSUER, AUDIENCE = "https://issuer.test", "flowlog"
PLAIN_MODULE = "org.apache.kafka.common.security.plain.PlainLoginModule"


class Keys:
    """A folder with a CA (`ca.pem`), a key store for nodes (`node.pem`), users and signing keys."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self.folder = folder
        self.authority = Authority.create()
        self.ca = self.write("ca.pem", self.authority.pem)
        self.node = self.certificate("node", HOSTS)
        lines = (initial_user_line(*user, scram) for user in PASSWORDS.items() for scram in SCRAMS)
        self.users = self.write("users", "\n".join(lines))
        self.new_signing_key("first")

    def write(self, name: str, content: str | bytes) -> str:
        """Replace a file in one step; return its path."""
        draft = self.folder / f"{name}.new"
        draft.write_bytes(content.encode() if isinstance(content, str) else content)
        os.replace(draft, self.folder / name)
        return str(self.folder / name)

    def certificate(self, name: str, hosts: Sequence[str] = (), *, days: float = 30) -> str:
        """Write `NAME.pem` with a new key and its certificate for `CN=NAME`; return its path."""
        return self.write(f"{name}.pem", self.authority.issue(name, hosts, days=days))

    def new_signing_key(self, key_id: str) -> None:
        self.signing_key = ECKey.generate_key("P-256", {"kid": key_id})
        public = self.signing_key.as_dict(private=False)
        self.jwks = self.write("jwks.json", json.dumps({"keys": [public]}))

    def token(self, user: str = "alice", *, life_s: float = 600, **claims: Any) -> str:
        """A signed token; a claim of None is left out."""
        now_s = time.time()
        usual = {"sub": user, "iss": ISSUER, "aud": AUDIENCE, "exp": now_s + life_s}
        present = {name: value for name, value in (usual | claims).items() if value is not None}
        return jwt.encode({"alg": "ES256", "kid": self.signing_key.kid}, present, self.signing_key)

    def broker(self, protocol: str = "SASL_SSL") -> dict[str, str]:
        """Settings for one listener on a free port: with every mechanism, or client certificates."""
        settings = {"listeners": f"{protocol}://127.0.0.1:0"}
        if protocol.endswith("SSL"):
            settings |= {"ssl.keystore.location": self.node, "ssl.truststore.location": self.ca}
        if protocol == "SSL":
            settings |= {
                "ssl.client.auth": "required",
                "ssl.principal.mapping.rules": "RULE:CN=(.*)/$1/",
            }
        if protocol.startswith("SASL"):
            users = {**PASSWORDS, NODE_USER: NODE_PASSWORD}
            listed = " ".join(f'user_{name}="{password}"' for name, password in users.items())
            settings |= {
                "sasl.enabled.mechanisms": ",".join(MECHANISMS),
                "sasl.jaas.config": f'{PLAIN_MODULE} required username="{NODE_USER}"'
                f' password="{NODE_PASSWORD}" {listed};',
                "sasl.scram.initial.users.file": self.users,
                "sasl.oauthbearer.jwks.endpoint.url": f"file://{self.jwks}",
                "sasl.oauthbearer.expected.issuer": ISSUER,
                "sasl.oauthbearer.expected.audience": AUDIENCE,
            }
        return settings

    def client(
        self, mechanism: str | None = "SCRAM-SHA-512", user: str = "alice"
    ) -> dict[str, Any]:
        """librdkafka's settings for SASL_SSL; without a mechanism, for SSL with a certificate."""
        settings: dict[str, Any] = {"security.protocol": "SASL_SSL", "ssl.ca.location": self.ca}
        if mechanism is None:
            own = self.certificate(user)
            files = {"ssl.certificate.location": own, "ssl.key.location": own}
            return settings | files | {"security.protocol": "SSL"}
        settings["sasl.mechanism"] = mechanism
        if mechanism == "OAUTHBEARER":
            return settings | {"oauth_cb": lambda _: (self.token(user), time.time() + 600)}
        return settings | {"sasl.username": user, "sasl.password": PASSWORDS[user]}


def secured_cluster(
    folder: Path, keys: Keys, properties: Mapping[str, str] | None = None, *, count: int = 3
) -> ClusterProcess:
    """Brokers, not started, with three listeners each. `bootstrap` names the one for clients.

    Clients use SASL_SSL with any mechanism, brokers SCRAM, and controllers their certificates.
    """
    shared = keys.broker() | {
        "listener.security.protocol.map": "CLIENTS:SASL_SSL,BROKERS:SASL_SSL,CONTROLLER:SSL",
        "inter.broker.listener.name": "BROKERS",
        "controller.listener.names": "CONTROLLER",
        "sasl.mechanism.inter.broker.protocol": "SCRAM-SHA-512",
        "listener.name.controller.ssl.client.auth": "required",
        "ssl.principal.mapping.rules": f"RULE:CN=node/{NODE_USER}/",
    }
    cluster = ClusterProcess(folder, shared | dict(properties or {}), count=count)
    free = iter(free_ports(3 * count))
    ports = {node: (next(free), next(free), next(free)) for node in cluster.brokers}
    voters = ",".join(f"{node}@localhost:{own[2]}" for node, own in ports.items())
    for node, broker in cluster.brokers.items():
        named = zip(("CLIENTS", "BROKERS", "CONTROLLER"), ports[node], strict=True)
        broker.properties["listeners"] = ",".join(f"{n}://127.0.0.1:{port}" for n, port in named)
        broker.properties["controller.quorum.voters"] = voters
        broker.port = ports[node][0]
    return cluster
