"""`flowlog broker --processes`: runs several brokers on one machine, as each uses only one core.

They form one cluster with replication factor 1. The first is the only voter, and the others join
it. Clients discover all brokers from its address.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from queue import SimpleQueue
from typing import Final

from flowlog.base.logs import relay, say, text_lines
from flowlog.base.ports import free_range
from flowlog.cli.common.http_options import http_arguments
from flowlog.errors import ConfigError

from .children import Child, ChildLine, Events, stop_signals
from .supervisor import Supervisor

DEFAULT_DIR: Final = "flowlog-data"
QUORUM: Final = ("controller.quorum.voters", "controller.quorum.bootstrap.servers")


def run_several(
    count: int,
    settings: Mapping[str, str],
    repeated: Sequence[str],
    secrets: Mapping[str, str],
    *,
    http: str | None = None,
) -> int:
    """Run the brokers until SIGTERM or Ctrl-C; return the exit code.

    `settings`: as for a single broker. `repeated`: arguments passed to every broker.
    `http`: the first broker's HTTP address; the others take the following ports.
    `secrets`: more settings for each, which no process list shows.

    Raises:
        ConfigError: the settings are for a cluster of several machines.
    """
    for name in QUORUM:
        if settings.get(name):
            raise ConfigError(
                f"--processes creates its own cluster, but {name} is set",
                hint="give each process of a larger cluster its own command",
            )
    check_folders(count, settings)
    plans = [
        [*repeated, *http_arguments(http, number), *plan]
        for number, plan in enumerate(plan_brokers(count, settings))
    ]
    events: Events = SimpleQueue()
    ready: set[str] = set()

    def start(number: int) -> Child:
        arguments = ["broker", *plans[number]]
        return Child(f"broker-{number + 1}", arguments, events, read_errors=True, secrets=secrets)

    def on_line(line: ChildLine) -> None:
        """Print a single `ready` line once all brokers are ready."""
        text = text_lines(line.text)[0]
        if not text.startswith("ready"):
            relay(line.name, line.text)
            return
        ready.add(line.name)
        say(text.replace("ready", f"{line.name} serves", 1))
        if len(ready) == count:
            ready.clear()
            say(f"ready: {count} brokers as one cluster on {plans[0][-1].partition('@')[2]}")

    with stop_signals(events):
        return Supervisor(
            start, count, events, say=say, on_line=on_line, stops_first_last=True
        ).run()


def plan_brokers(count: int, settings: Mapping[str, str]) -> list[list[str]]:
    """Each broker's own arguments; the first broker's last argument is the voter list."""
    if "," in settings.get("listeners", ""):
        raise ConfigError(
            "--processes works with one listener only",
            hint="start each broker with its own listeners and --node-id",
        )
    first = int(settings.get("node.id", "1"))
    host, port = _split(settings.get("listeners") or "127.0.0.1:9092")
    port = port or free_range(count)
    ports = range(port, port + count)
    own_host = {"0.0.0.0": "127.0.0.1", "[::]": "[::1]"}.get(host, host)
    if own_host != host and not settings.get("advertised.listeners"):
        raise ConfigError(
            f"the brokers tell clients each other's addresses, and clients cannot connect to {host}",
            hint="add --advertise HOST:PORT with an address of this machine that clients can reach",
        )
    plans = []
    for number in range(count):
        plan = ["--node-id", str(first + number), "--listen", f"{host}:{ports[number]}"]
        plan += ["--data-dir", _folders(settings.get("log.dirs") or DEFAULT_DIR, number)]
        if settings.get("advertised.listeners"):
            advertised_host, advertised_port = _split(settings["advertised.listeners"])
            plan += [
                "--advertise",
                f"{advertised_host}:{advertised_port + number if advertised_port else ports[number]}",
            ]
        if number == 0:
            plan += ["--voters", f"{first}@{own_host}:{ports[0]}"]
        else:
            plan += ["--join", f"{own_host}:{ports[0]}"]
        plans.append(plan)
    return plans


def check_folders(count: int, settings: Mapping[str, str]) -> None:
    """Raise ConfigError if a broker has another cluster's data: it would wait for that cluster."""
    own = _cluster_id(settings, 0)
    for number in range(1, count):
        cluster_id = _cluster_id(settings, number)
        if cluster_id is not None and cluster_id != own:
            folder = _folders(settings.get("log.dirs") or DEFAULT_DIR, number)
            raise ConfigError(
                f"{folder} has data of another cluster",
                hint="move it away, or give the first broker the folder that belongs to it",
            )


def warn_if_started_alone(settings: Mapping[str, str]) -> None:
    """Warn if a broker of a --processes cluster is started alone, or one beside that of `flowlog dev`."""
    inner = f"{settings.get('log.dirs') or DEFAULT_DIR}/broker"
    if "," not in inner and _cluster_id({"log.dirs": inner}, 0):
        say(
            f"warning: the topics of flowlog dev or flowlog run in {inner} are not served. To go on"
            f" with them, start it with --data-dir {inner}"
        )
    own = None if any(settings.get(name) for name in QUORUM) else _cluster_id(settings, 0)
    count = 1
    while own is not None and _cluster_id(settings, count) == own:
        count += 1
    if count > 1:
        folders = _folders(settings.get("log.dirs") or DEFAULT_DIR, 1)
        say(
            f"warning: the partitions in {folders} are not served: this was a cluster of {count} brokers. "
            f"Start it with --processes {count}"
        )


def _cluster_id(settings: Mapping[str, str], number: int) -> str | None:
    """The cluster id in a broker's first data directory, or None."""
    from flowlog.broker.storage.directory_files import read_identity
    from flowlog.broker.storage.files.os_file_system import OsFiles

    folder = _folders(settings.get("log.dirs") or DEFAULT_DIR, number).partition(",")[0].strip()
    with suppress(
        ConfigError
    ):  # The broker reports it: the folder is damaged, or a newer release's.
        return (read_identity(OsFiles(), folder) or {}).get("cluster.id")
    return None


def _split(listener: str) -> tuple[str, int]:
    host, _, port = listener.partition(",")[0].rpartition("://")[2].rpartition(":")
    if not port.isdigit():
        raise ConfigError(f"listeners: {listener!r} needs a host and a port, as 127.0.0.1:9092")
    return host or "127.0.0.1", int(port)


def _folders(text: str, number: int) -> str:
    """The first broker uses the given directories; the others append -2, -3 and so on."""
    if number == 0:
        return text
    return ",".join(f"{folder.strip().rstrip('/')}-{number + 1}" for folder in text.split(","))
