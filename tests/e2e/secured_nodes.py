"""One secured `server.properties` for both kinds of node: PKCS12 stores, JAAS lines and ACLs."""

from __future__ import annotations

import subprocess
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.serialization import pkcs12

from flowlog.testing.broker_process import BrokerProcess
from flowlog.testing.cluster_process import REPLICATED
from tests.broker.security.secured import NODE_PASSWORD, NODE_USER, PASSWORDS
from tests.e2e.kafka_broker import CLUSTER_ID, KafkaNode, fetched_distribution

MODULES = "org.apache.kafka.common.security"
STORE_PASSWORD = "store-secret"
USERS = {**PASSWORDS, NODE_USER: NODE_PASSWORD}
OWN_LOGIN = f'required username="{NODE_USER}" password="{NODE_PASSWORD}"'
LISTED = " ".join(f'user_{user}="{password}"' for user, password in USERS.items())
PLAIN_LINE = f"{MODULES}.plain.PlainLoginModule {OWN_LOGIN} {LISTED};"
SCRAM_LINE = f"{MODULES}.scram.ScramLoginModule {OWN_LOGIN};"
FIRST_USERS = [
    f"SCRAM-SHA-{bits}=[name={user},password={password}]"
    for user, password in USERS.items()
    for bits in (256, 512)
]


def common_settings(keys):
    """Stores, the authorizer, and internal topics that fit on one node."""
    pem = Path(keys.node).read_bytes()
    store = pkcs12.serialize_key_and_certificates(
        b"node",
        serialization.load_pem_private_key(pem, None),
        x509.load_pem_x509_certificate(pem),
        [keys.authority.certificate],
        serialization.BestAvailableEncryption(STORE_PASSWORD.encode()),
    )
    trusted = str(keys.folder / "trusted.p12")
    command = ["keytool", "-importcert", "-noprompt", "-file", keys.ca, "-storetype", "PKCS12"]
    command += ["-keystore", trusted, "-storepass", STORE_PASSWORD]
    subprocess.run(command, check=True, capture_output=True)
    return dict.fromkeys(REPLICATED, "1") | {
        "ssl.keystore.type": "PKCS12",
        "ssl.keystore.location": keys.write("node.p12", store),
        "ssl.keystore.password": STORE_PASSWORD,
        "ssl.truststore.type": "PKCS12",
        "ssl.truststore.location": trusted,
        "ssl.truststore.password": STORE_PASSWORD,
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": f"User:{NODE_USER};User:admin",
        "controller.listener.names": "CONTROLLER",
    }


def secured_node(kind, folder, keys, settings):
    """A node of the kind `flowlog` or `kafka`, not started. Each is told its first users its own way."""
    if kind == "kafka":
        node = KafkaNode(folder, settings, fetched_distribution())
        node.authority = keys.ca
        if "controller" in settings["process.roles"]:
            node.format_arguments = [f"--add-scram={line}" for line in FIRST_USERS]
        return node
    folder.mkdir()
    path = folder / "server.properties"
    path.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    users = keys.write("first-users", "\n".join(FIRST_USERS))
    own = {"cluster.id": CLUSTER_ID, "sasl.scram.initial.users.file": users}
    return BrokerProcess(folder / "data", own, config=path)
