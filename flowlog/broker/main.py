"""A broker as a process of its own: event loop, signals, the `ready` line, exit codes."""

from __future__ import annotations

import asyncio
import ctypes
import errno
import gc
import ipaddress
import logging
import shlex
import signal
import sys
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

import anyio

from flowlog.base.logs import say
from flowlog.base.open_files import raise_limit
from flowlog.broker.cluster.joining import as_only_voter
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.config.listeners import PLAINTEXT, ListenerConfig
from flowlog.broker.config.tiering_keys import SYSTEM_ENABLE
from flowlog.broker.peers import Address
from flowlog.broker.server import BrokerServer
from flowlog.errors import FlowlogError, first_cause

if TYPE_CHECKING:
    from flowlog.broker.metrics.http_port import HttpPort

M_TRIM_THRESHOLD: Final = -1
M_MMAP_THRESHOLD: Final = -3
M_ARENA_MAX: Final = -8
MMAP_THRESHOLD_BYTES: Final = 32 * 1024 * 1024  # the largest that glibc takes
TRIM_THRESHOLD_BYTES: Final = 64 * 1024 * 1024
GC_THRESHOLDS: Final = (50_000, 20, 100)


def collect_garbage_rarely() -> None:
    """Tune the GC once the broker is serving: existing objects stay alive, and cycles are rare."""
    gc.freeze()
    gc.set_threshold(*GC_THRESHOLDS)


def keep_large_buffers(*, has_store: bool = False) -> None:
    """Have glibc keep up to 64 MiB of freed memory for the next buffers; elsewhere do nothing."""
    if sys.platform != "linux":
        return
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:
        mallopt(M_MMAP_THRESHOLD, MMAP_THRESHOLD_BYTES)
        mallopt(M_TRIM_THRESHOLD, TRIM_THRESHOLD_BYTES)
        if has_store:  # Otherwise each of its threads keeps that much.
            mallopt(M_ARENA_MAX, 1)


logger = logging.getLogger(__name__)


def run_broker(properties: Mapping[str, str], *, http: HttpPort | None = None) -> int:
    """Serve until SIGTERM or SIGINT; return the exit code.

    Prints one line beginning with `ready` on standard error once it serves.
    The caller has logged the notes of `translate`.

    Raises:
        ConfigError: a setting is unknown or does not fit.
        FlowlogError: the address or the data folder cannot be used.
    """
    config = BrokerConfig.from_properties(properties, quiet=True)
    keep_large_buffers(has_store=config.boolean(SYSTEM_ENABLE))
    raise_limit()
    options = {"use_uvloop": _has_uvloop()}
    try:
        anyio.run(_serve, config, http, backend="asyncio", backend_options=options)
    except BaseExceptionGroup as group:
        cause = first_cause(group)
        if isinstance(cause, OSError):
            raise FlowlogError(str(cause), code="STORAGE") from None
        raise cause from None
    except PermissionError as error:
        folder = shlex.quote(str(config.data_dir))
        raise FlowlogError(
            f"{config.data_dir}: {error}",
            code="STORAGE",
            hint="its contents must be owned and writable by the user that runs the broker;"
            " starting with sudo changes the owner",
            try_command=f"sudo chown -R $(id -un) {folder} && chmod -R u+rwX {folder}",
        ) from None
    except OSError as error:
        is_link = error.errno == errno.ELOOP
        hint = "links are not followed: put the file itself there" if is_link else ""
        raise FlowlogError(f"{config.data_dir}: {error}", code="STORAGE", hint=hint) from None
    return 0


async def _serve(config: BrokerConfig, http: HttpPort | None) -> None:
    """Serve until a signal arrives, even one that arrives while waiting for other nodes.

    When another broker joins a standalone one, that closes and opens again as a cluster.
    """
    starting = asyncio.current_task()
    must_close = asyncio.Event()
    is_stopping = False

    async def wait_for_signal() -> None:
        nonlocal is_stopping
        with anyio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
            async for number in signals:
                logger.info("stopping on %s", signal.Signals(number).name)
                is_stopping = True
                must_close.set()
                if starting is not None:
                    starting.cancel()

    watching = asyncio.create_task(wait_for_signal())
    if http is not None:
        http.start()
    try:
        while True:
            async with BrokerServer(config, on_join=must_close.set) as server:
                starting = None
                if http is not None:
                    http.watch(server)
                collect_garbage_rarely()
                _announce(server.config, server)
                await must_close.wait()
                ports = {name: address.port for name, address in server.addresses.items()}
                config = as_only_voter(config, ports)
            if is_stopping:
                break
            logger.warning("another broker joins: this one reopens as a cluster, and stays one")
            del server  # What it has loaded is garbage now, and was frozen.
            gc.unfreeze()
            gc.collect()
            starting = asyncio.current_task()
            must_close.clear()
    except asyncio.CancelledError:
        if not is_stopping:
            raise
    finally:
        watching.cancel()
        if http is not None:
            http.close()


def _announce(config: BrokerConfig, server: BrokerServer) -> None:
    shown = []
    for listener in sorted(
        config.listeners.values(), key=lambda configured: not configured.is_for_clients
    ):
        host, port = server.addresses[listener.name]
        weakness = listener.security.weakness
        if weakness and not ipaddress.ip_address(host.partition("%")[0]).is_loopback:
            logger.warning(
                "other machines can connect %s: anyone who reaches port %d can read, change and"
                " delete everything%s",
                weakness,
                port,
                " that ACLs allow" if config.properties.get("authorizer.class.name") else "",
            )
        is_named = len(config.listeners) > 1 or listener.security.protocol != PLAINTEXT
        shown.append(describe_address(listener, host, port, is_named=is_named))
    address = ", ".join(shown)
    folders = ", ".join(str(folder.absolute()) for folder in config.data_dirs)
    say(
        f"ready: broker {config.integer('node.id')} on {address}, data in {folders}; "
        f"{_describe_replication(config)}"
    )


def describe_address(listener: ListenerConfig, host: str, port: int, *, is_named: bool) -> str:
    """Where a listener really listens, and where clients find it if that is not the same."""
    shown = str(Address(host, port))
    names = dict.fromkeys((listener.name, listener.security.protocol))
    notes = [": ".join(names)] if is_named else []
    if ipaddress.ip_address(host.partition("%")[0]).is_unspecified:
        here = Address("::1" if ":" in host else "127.0.0.1", port)
        notes.append(f"every address of this machine, here {here}")
    if listener.advertised is not None:
        notes.append(f"clients are told {listener.told(host, port)}")
    return f"{shown} ({'; '.join(notes)})" if notes else shown


def _describe_replication(config: BrokerConfig) -> str:
    """Describe the replication and durability of records, for the `ready` line."""
    if not config.voters:
        return f"one replica of each record: {_describe_durability(config)}"
    if not config.is_given("default.replication.factor"):  # See `for_voters`.
        return (
            "new topics get one replica by default, and 3 once the cluster has three voters"
            " (default.replication.factor)"
        )
    copies = config.integer("default.replication.factor")
    if copies == 1:
        return (
            "one replica of each record unless a topic asks for more (default.replication.factor)"
        )
    return f"{copies} replicas of each record"


def _describe_durability(config: BrokerConfig) -> str:
    if config.syncs_writes:
        return "acknowledged once on disk, lost only with the disk"
    return "a power cut can lose the last seconds (durability=replicated)"


def _has_uvloop() -> bool:
    try:
        import uvloop  # noqa: F401
    except ImportError:
        return False
    return True
