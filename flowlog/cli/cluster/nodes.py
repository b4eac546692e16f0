"""Issues a secured cluster's TLS certificates: for a new node, as renewals, or from a new CA.

`flowlog cluster add-node`, `renew-certificates` and `replace-authority` change the files of
`flowlog init --secure`, and do not connect to the cluster.

A new node's rights come with the name in its certificate, so running nodes need no change. ACLs
would not do: they are in the metadata, which the others may need the new node's vote to load.
"""

from __future__ import annotations

import json
import os
import re
import secrets
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from flowlog.base.durable_files import replacing
from flowlog.base.text_files import user_path
from flowlog.cli.common import options
from flowlog.cli.getting_started.init import (
    SECRETS,
    InitCommand,
    check_host,
    check_nodes,
    for_nodes,
    node_profile,
)
from flowlog.cli.run.broker import toml_settings
from flowlog.client.settings import Address, parse_bootstrap
from flowlog.config.file import FILE_NAME, ConfigFile, parse_config
from flowlog.config.secrets import read_secret
from flowlog.errors import ConfigError, FlowlogError

if TYPE_CHECKING:
    from flowlog.security.authority import Authority

_NODE_NAME: Final = re.compile(r"node[0-9]+")

DAYS: Final = 825

Settings = Mapping[str, str]


class FolderCommand(InitCommand):
    """A command that changes the files beside `flowlog.toml`."""

    reads_config = True


_ca_key_option = click.option(
    "--ca-key", metavar="FILE", help=f"The authority's key (default {SECRETS}/ca.key)."
)


@click.command("add-node", cls=FolderCommand)
@click.argument("node_id", metavar="ID", type=click.IntRange(0, 2**31 - 1))
@click.option(
    "--host",
    metavar="HOST[:PORT]",
    required=True,
    help="Where clients reach the node (default port: the first from 9092 that no node has there).",
)
@_ca_key_option
def add_node_command(node_id: int, host: str, ca_key: str | None) -> None:
    """Prepare another node for a cluster from `flowlog init --secure`.

    Adds its profile to flowlog.toml, and writes a certificate that has a node's rights.
    The running nodes need no change and no restart.
    """
    chosen = options.current()
    name = f"node{node_id}"
    file = chosen.config()
    path, nodes = _secured_nodes(file)
    certificate = path.parent / SECRETS / f"{name}.pem"
    is_taken = any(settings.get("node.id") == str(node_id) for settings in nodes.values())
    if is_taken or name in file.document["profile"] or os.path.lexists(certificate):
        raise FlowlogError(
            f"node {node_id} already has a profile or a certificate; nothing was written",
            code="FILE_EXISTS",
            hint=f"choose another id, or remove [profile.{name}] and {certificate}",
        )
    addresses = [_advertised(settings) for settings in nodes.values()]
    address = _new_address(host, {taken for listeners in addresses for taken in listeners.values()})
    subject = _name_with_rights(name, nodes)
    others = json.dumps([str(listeners["NODES"]) for listeners in addresses])
    profile = node_profile(node_id, address, f"controller.quorum.bootstrap.servers = {others}\n")
    text = path.read_bytes().decode("utf-8-sig") + profile
    parse_config(path, text, name, file.environ)  # An inline table of profiles cannot be extended.
    _replace(certificate, _authority(path, ca_key).issue(subject, [address.host]))
    try:
        _replace(path, text)
    except BaseException:
        certificate.unlink()
        raise
    chosen.note(f"wrote {certificate}, and added the profile {name} to {path}")
    if subject != name:
        chosen.note(f"the node logs in as CN={subject}, which the running nodes already trust")
    chosen.note("next, with the broker on its machine:")
    print(f"flowlog broker --profile {name}\nflowlog cluster reassign --apply --profile admin")


@click.command("renew-certificates", cls=FolderCommand)
@click.argument("names", metavar="[NAME]...", nargs=-1)
@click.option(
    "--host", "hosts", metavar="HOST", multiple=True, help="Also make them valid for this host."
)
@click.option(
    "--days",
    type=click.IntRange(1, 36500),
    default=DAYS,
    show_default=True,
    help="How long they are valid.",
)
@_ca_key_option
def renew_command(
    names: Sequence[str], hosts: Sequence[str], days: int, ca_key: str | None
) -> None:
    """Renew the certificates of a cluster from `flowlog init --secure`.

    NAME is a file in secrets/, such as node1 or http; the default is all of those.
    Each gets a new key. Running servers use the new file without a restart.
    """
    from flowlog.security.authority import valid_until

    if hosts and not names:
        raise click.UsageError("--host needs the NAME of a certificate, such as http")
    for host in hosts:
        check_host("--host", host)
    chosen = options.current()
    path, nodes = _secured_nodes(chosen.config())
    authority = _authority(path, ca_key)
    stems = [name.removesuffix(".pem") for name in names] or [*nodes, "http"]
    try:
        renewed = _renewed(authority, _certificates(path, stems), nodes, hosts=hosts, days=days)
    except ConfigError as error:
        error.hint = "nothing was written. Name the certificates to renew, such as node1 http"
        raise
    for target, text in renewed.items():
        _replace(target, text)
        chosen.note(f"renewed {target} until {valid_until(text):%Y-%m-%d}")
    if (end := valid_until(authority.pem)) < max(map(valid_until, renewed.values())):
        chosen.note(f"warning: they stop working on {end:%Y-%m-%d}, when ca.pem expires")
    chosen.note("copy each file to the machines that use it; no restart is needed")


@click.command("replace-authority", cls=FolderCommand)
@click.argument("step", type=click.Choice(["trust", "sign", "finish"]))
@_ca_key_option
def replace_authority_command(step: str, ca_key: str | None) -> None:
    """Replace the authority of a cluster from `flowlog init --secure`, without downtime.

    Take the three steps in order, and copy the changed files to their machines after each.
    `trust` adds a new authority to ca.pem, `sign` renews all certificates with it, and `finish`
    removes the old one. A step may be repeated, and none needs the old authority's key.
    """
    from flowlog.security.authority import Authority, certificates_in, is_signed_by

    note = options.current().note
    path, nodes = _secured_nodes(options.current().config())
    trust_file, key_file = _authority_files(path, ca_key)
    # The plan has the new key, the new certificate, and the certificates that it replaces.
    plan_file = key_file.with_name(f"{key_file.name}.next")
    trusted = certificates_in(_read_certificate(trust_file))
    own = _certificates(path, [*nodes, "http"])
    if step == "trust" and not plan_file.exists():
        of_nodes = [text for file, text in own.items() if file.stem in nodes]
        signers = [pem for pem in trusted if any(is_signed_by(text, pem) for text in of_nodes)]
        new = Authority.create(f"flowlog CA {secrets.token_hex(4)}")  # Clients look it up by name.
        _replace(plan_file, "".join([new.key_pem, new.pem, *signers]))
    plan = _read_certificate(plan_file) if plan_file.exists() else ""
    if not plan or (step != "trust" and certificates_in(plan)[0] not in trusted):
        raise ConfigError(
            f"{trust_file} has no new authority",
            try_command="flowlog cluster replace-authority trust",
        )
    new = Authority.load(plan, plan)
    former = certificates_in(plan)[1:]
    old = {
        file: text for file, text in own.items() if any(is_signed_by(text, pem) for pem in former)
    }
    if step == "trust":
        _replace(trust_file, "".join(dict.fromkeys([*trusted, new.pem])))
        note(f"added a new authority to {trust_file}. Copy that file to every server and client,")
        note("restart the workers and other clients, and then run the step `sign`")
    elif step == "sign":
        for file, text in _renewed(new, old, nodes, former=former).items():
            _replace(file, text)
            note(f"renewed {file}")
        _replace(key_file, new.key_pem)
        note("copy each file to the machines that use it, and then run the step `finish`")
    elif (
        old
        or not key_file.exists()
        or read_secret("the key", str(key_file)).strip() != new.key_pem.strip()
    ):
        raise ConfigError(
            f"{min(old, default=key_file)} is still the old authority's",
            try_command="flowlog cluster replace-authority sign",
        )
    else:
        _replace(trust_file, "".join(pem for pem in trusted if pem not in former))
        plan_file.unlink()
        note(f"removed the old authority from {trust_file}. Copy that file to every machine")


def _certificates(config: Path, names: Sequence[str]) -> dict[Path, str]:
    files = (config.parent / SECRETS / f"{name}.pem" for name in names)
    return {file: _read_certificate(file) for file in files}


def _read_certificate(file: Path) -> str:
    """The text of a PEM file. Raises ConfigError unless it has a certificate."""
    from flowlog.security.authority import certificates_in

    text = read_secret(file.stem, str(file))
    try:
        certificates_in(text)
    except ValueError:
        raise ConfigError(f"{file} has no certificate in PEM") from None
    return text


def _renewed(
    authority: Authority,
    old: Mapping[Path, str],
    nodes: Mapping[str, Settings],
    *,
    hosts: Sequence[str] = (),
    days: int = DAYS,
    former: Sequence[str] = (),
) -> dict[Path, str]:
    """The new text of each file. Raises ConfigError."""
    renewed = {}
    for file, text in old.items():
        advertised = [address.host for address in _advertised(nodes.get(file.stem, {})).values()]
        try:
            renewed[file] = authority.renew(text, [*advertised, *hosts], days=days, former=former)
        except ValueError as error:
            raise ConfigError(f"cannot renew {file}: {error}") from None
    return renewed


def _secured_nodes(file: ConfigFile) -> tuple[Path, dict[str, Settings]]:
    """The file's path, and each node's settings by its profile. Raises ConfigError."""
    names = filter(_NODE_NAME.fullmatch, file.document.get("profile", ()))
    profiles = {name: toml_settings(replace(file, profile=name)) for name in names}
    nodes: dict[str, Settings] = {
        name: settings for name, settings in profiles.items() if "NODES" in _advertised(settings)
    }
    if file.path is None or not nodes:
        raise ConfigError(
            f"found no {FILE_NAME} with the nodes of `flowlog init --secure`",
            hint="run this in its folder, or name it with --config. In a cluster without"
            " certificates, a new broker only needs --join",
        )
    return file.path, nodes


def _advertised(settings: Settings) -> dict[str, Address]:
    from flowlog.broker.config.listeners import ADVERTISED, endpoints

    listeners = endpoints(settings, ADVERTISED)
    return {name: Address(listener.host, listener.port) for name, listener in listeners.items()}


def _new_address(text: str, taken: set[Address]) -> Address:
    """A new node's address: the given one, or the next whose ports no node has.

    Raises ConfigError.
    """
    given, *more = parse_bootstrap(text)
    if more:
        raise ConfigError("--host takes one address")
    candidates = (Address(given.host, port) for port in count(given.port))
    address = next(
        candidate for candidate in candidates if taken.isdisjoint((candidate, for_nodes(candidate)))
    )
    if address != given and text.strip().endswith(f":{given.port}"):
        raise ConfigError(f"--host: another node uses {given} or {for_nodes(given)}")
    check_nodes("--host", [address])
    return address


def _name_with_rights(name: str, nodes: Mapping[str, Settings]) -> str:
    """A certificate's name that is a super user on all nodes: `name`, or else another node's.

    ACLs would not do, because nodes must trust each other before they have loaded any ACL.
    """
    listed = re.findall(
        r"CN=(node[0-9]+)", ";".join(settings.get("super.users", "") for settings in nodes.values())
    )
    for candidate in (name, *listed):
        if all(_are_super_users(f"CN={candidate}", nodes)):
            return candidate
    raise ConfigError(
        f"CN={name} would not be a super user on every node",
        hint=f"add User:CN={name} to super.users, and restart the nodes one after the other",
    )


def _are_super_users(subject: str, nodes: Mapping[str, Settings]) -> Iterator[bool]:
    """For each node that checks ACLs, whether it takes the subject for a super user."""
    from flowlog.broker.config.listeners import ListenerSettings
    from flowlog.broker.security.principal_rules import PrincipalRules

    for settings in nodes.values():
        if settings.get("authorizer.class.name"):
            rules = ListenerSettings.of("NODES", settings).text("ssl.principal.mapping.rules")
            user = PrincipalRules(rules).user_of(subject)
            yield f"User:{user}" in map(str.strip, settings.get("super.users", "").split(";"))


def _authority_files(config: Path, ca_key: str | None) -> tuple[Path, Path]:
    """The trust store, and the key."""
    trusted = config.parent / SECRETS / "ca.pem"
    return trusted, user_path(ca_key) if ca_key else trusted.with_name("ca.key")


def _authority(config: Path, ca_key: str | None) -> Authority:
    from flowlog.security.authority import Authority

    trusted, key = _authority_files(config, ca_key)
    texts = read_secret("--ca-key", str(key)), read_secret("the authority", str(trusted))
    try:
        return Authority.load(*texts)
    except ValueError as error:
        raise ConfigError(f"cannot sign with {key} for {trusted}: {error}") from None


def _replace(path: Path, text: str) -> None:
    """Write the file in one step. It keeps its owner and mode; a new file is private.

    A server that runs as another user must still be able to read what root has written.
    """
    path = path.resolve()
    with replacing(path, 0o600) as file:
        before = (path if path.exists() else path.parent).stat()
        if path.exists() or os.geteuid() == 0:
            os.fchown(file.fileno(), before.st_uid, before.st_gid)
        file.write(text.encode())
