"""`flowlog init`: writes `flowlog.toml`, and with `--secure` all that a secured cluster needs."""

from __future__ import annotations

import json
import os
import re
import secrets
import shlex
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final

import click

from flowlog.base.ports import is_loopback
from flowlog.base.text_files import user_path
from flowlog.cli.common import options
from flowlog.cli.common.commands import LocalCommand
from flowlog.client.settings import Address, parse_bootstrap
from flowlog.config.file import FILE_NAME
from flowlog.errors import ConfigError, FlowlogError

DEFAULT_NODES: Final = "127.0.0.1:9092,127.0.0.1:9093,127.0.0.1:9094"
NODE_PORT_OFFSET: Final = 100
"""From a node's port for clients to its port for the other nodes."""
SECRETS: Final = "secrets"
HTTP_NAME: Final = "flowlog-http"
_HOST: Final = re.compile(r"[A-Za-z0-9._-]+|[0-9A-Fa-f:.]+")

_PLAIN: Final = """\
# Commands, workers and brokers that start in this folder read this file.
# Flags override the environment, which overrides the file.

[client]
bootstrap = "127.0.0.1:9092"

[worker]
# state_dir = "flowlog-state"
# state_memory = "512MB"

[broker]
# log.dirs = "flowlog-data"

# For --profile prod, or FLOWLOG_PROFILE=prod:
# [profile.prod.client]
# bootstrap = ["kafka1:9093", "kafka2:9093"]
# security.protocol = "sasl_ssl"
# sasl.mechanism = "SCRAM-SHA-512"
# sasl.username = "shop"
# sasl.password.file = "shop.password"
"""
_SECURE: Final = """\
# A cluster with TLS, logins and ACLs. This file has no secrets; paths start at its folder.

[client]
bootstrap = {bootstrap}
security.protocol = "sasl_ssl"
ssl.ca.location = "secrets/ca.pem"
sasl.mechanism = "SCRAM-SHA-512"

[profile.admin.client]
sasl.username = "admin"
sasl.password.file = "secrets/admin.password"

# The HTTP ports of workers, brokers and the console. People log in as their cluster user.
[http]
logins = "cluster"
token_file = "secrets/http.token"
metrics_token_file = "secrets/metrics-token"
certificate = "secrets/http.pem"
ca = "secrets/ca.pem"
server_name = "{http_name}"

# Clients log in with a password. Nodes know each other by their certificates:
# CN=node1, CN=node2 and so on are all the super user CN=node.
[broker]
listener.security.protocol.map = ["CLIENTS:SASL_SSL", "NODES:SSL"]
listener.name.nodes.ssl.client.auth = "required"
inter.broker.listener.name = "NODES"
controller.quorum.voters = {voters}
ssl.truststore.location = "secrets/ca.pem"
sasl.scram.initial.users.file = "secrets/initial-users"
authorizer.class.name = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
ssl.principal.mapping.rules = "RULE:^CN=node[0-9]+$/CN=node/,DEFAULT"
super.users = "User:admin;User:CN=node"
"""
_NODE: Final = """
[profile.node{number}.broker]
node.id = {number}
listeners = {listeners}
advertised.listeners = {advertised}
ssl.keystore.location = "secrets/node{number}.pem"
log.dirs = "data/node{number}"
{more}
[profile.node{number}.http]
certificate = "secrets/node{number}.pem"
"""


class InitCommand(LocalCommand):
    """A command that prints the next commands to run, and no table."""

    prints = False


@click.command("init", cls=InitCommand)
@click.argument("folder", default=".")
@click.option(
    "--secure",
    is_flag=True,
    help="For a cluster with TLS, logins and ACLs: also write certificates and an admin user.",
)
@click.option(
    "--nodes",
    metavar="HOST[:PORT],...",
    help="With --secure: where clients reach each node (default: three on this machine)."
    f" Nodes reach each other at PORT+{NODE_PORT_OFFSET}.",
)
def command(folder: str, secure: bool, nodes: str | None) -> None:
    """Write a flowlog.toml; with --secure, all that a secured cluster needs.

    The files go into FOLDER, by default the current one. None is overwritten.
    """
    if nodes is not None and not secure:
        raise click.UsageError("--nodes needs --secure")
    root = user_path(folder)
    note = options.current().note
    if secure:
        addresses = parse_bootstrap(DEFAULT_NODES if nodes is None else nodes)
        check_nodes("--nodes", addresses)
        _write_new(root, _secure_config(addresses), _secret_files(addresses))
        note(f"wrote {root / FILE_NAME} and {root / SECRETS}/; keep {SECRETS}/ca.key off the nodes")
        steps = _secure_steps(len(addresses))
    else:
        _write_new(root, _PLAIN, {})
        note(f"wrote {root / FILE_NAME}")
        steps = ["flowlog broker", "flowlog topics list"]
    if root.resolve() != Path.cwd().resolve():
        steps.insert(0, f"cd {shlex.quote(str(root))}")
    note("next, with each broker in a terminal of its own:")
    print("\n".join(steps))


def check_host(flag: str, host: str) -> None:
    """Raises `ConfigError` if a certificate cannot name the host."""
    if host.isdecimal():
        raise ConfigError(
            f"{flag}: {host} is a number, not a host",
            hint="name each host, such as 127.0.0.1 for one node on this machine",
        )
    is_name_or_address = _HOST.fullmatch(host) and host.count(":") != 1
    if not is_name_or_address or host in ("0.0.0.0", "::"):
        raise ConfigError(f"{flag}: {host!r} is not a host that clients can reach")


def check_nodes(flag: str, nodes: Sequence[Address]) -> None:
    """Raises `ConfigError` for a wrong host or port, or if two ports are the same."""
    for node in nodes:
        check_host(flag, node.host)
        if node.port + NODE_PORT_OFFSET > 65535:
            raise ConfigError(f"{flag}: {node} leaves no port for the other nodes")
    if len({*nodes, *map(for_nodes, nodes)}) < 2 * len(nodes):
        raise ConfigError(
            f"{flag}: two nodes would use the same port",
            hint=f"each takes PORT and PORT+{NODE_PORT_OFFSET}",
        )


def for_nodes(node: Address) -> Address:
    """Where other nodes reach the node that clients reach at this address."""
    return Address(node.host, node.port + NODE_PORT_OFFSET)


def node_profile(number: int, node: Address, more: str = "") -> str:
    """A node's tables in `flowlog.toml`. `more` has further lines for its broker."""

    def listeners(node: Address) -> str:
        return json.dumps([f"CLIENTS://{node}", f"NODES://{for_nodes(node)}"])

    everywhere = "::" if ":" in node.host else "0.0.0.0"
    bound = node if is_loopback(node.host) else Address(everywhere, node.port)
    return _NODE.format(
        number=number, listeners=listeners(bound), advertised=listeners(node), more=more
    )


def _secure_config(nodes: Sequence[Address]) -> str:
    numbered = dict(enumerate(nodes, 1))
    text = _SECURE.format(
        bootstrap=json.dumps([str(node) for node in nodes]),
        voters=json.dumps([f"{number}@{for_nodes(node)}" for number, node in numbered.items()]),
        http_name=HTTP_NAME,
    )
    return text + "".join(node_profile(number, node) for number, node in numbered.items())


def _secret_files(nodes: Sequence[Address]) -> dict[str, str]:
    from flowlog.security.authority import Authority
    from flowlog.security.scram import initial_user_line

    authority = Authority.create()
    password = secrets.token_urlsafe(24)
    http_hosts = dict.fromkeys(
        [HTTP_NAME, "localhost", "127.0.0.1", *(node.host for node in nodes)]
    )
    return {
        ".gitignore": "*\n",
        "ca.pem": authority.pem,
        "ca.key": authority.key_pem,
        "admin.password": password + "\n",
        "initial-users": initial_user_line("admin", password) + "\n",
        "http.token": secrets.token_urlsafe(24) + "\n",
        "metrics-token": secrets.token_urlsafe(24) + "\n",
        "http.pem": authority.issue(HTTP_NAME, list(http_hosts), server_only=True),
        **{
            f"node{number}.pem": authority.issue(f"node{number}", [node.host])
            for number, node in enumerate(nodes, 1)
        },
    }


def _secure_steps(node_count: int) -> list[str]:
    return [
        *(f"flowlog broker --profile node{number}" for number in range(1, node_count + 1)),
        "flowlog cluster health --profile admin",
        "flowlog users add shop --profile admin",
        "flowlog acl grant-app shop.py --user shop --profile admin",
        "flowlog worker shop.py -X sasl.username=shop",
    ]


def _write_new(root: Path, config: str, secret_files: Mapping[str, str]) -> None:
    """Write all files or none. Secrets are private from the moment that they exist.

    Raises:
        FlowlogError: FILE_EXISTS.
    """
    root.mkdir(parents=True, exist_ok=True)
    with ExitStack() as undo:

        def write(path: Path, text: str, mode: int) -> None:
            with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
                undo.callback(path.unlink)
                file.write(text.encode())

        try:
            write(root / FILE_NAME, config, 0o644)
            if secret_files:
                (root / SECRETS).mkdir(0o700)
                undo.callback((root / SECRETS).rmdir)
            for name, text in secret_files.items():
                write(root / SECRETS / name, text, 0o600)
        except FileExistsError as error:
            raise FlowlogError(
                f"{error.filename} exists; nothing was written",
                code="FILE_EXISTS",
                hint="name another folder",
            ) from None
        undo.pop_all()
