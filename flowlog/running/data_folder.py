"""The local folder of topics and state that `flowlog run`, `flowlog dev` and `--data` share.

    broker/           the topics; `broker-1` and so on for several brokers
    state/            the stores of the tables
    tables/           see `table_records`
    app               how the last worker's command line has named the app's code, for hints
    holder            locked by the process that runs the broker, which writes its addresses there
    unfinished-run    exists from the start of a run until it has ended well

Only one process runs a broker on it. A command uses the broker of a run or of `flowlog dev`, and else
starts its own. Commands take turns, because each ends its broker without regard to others.
"""

from __future__ import annotations

import os
import shlex
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final, Literal

import msgspec

from flowlog.base.data_paths import data_path
from flowlog.base.durable_files import make_folder, sync
from flowlog.base.file_locks import try_lock, unlock
from flowlog.base.logs import app_argument, set_app_argument
from flowlog.client.settings import ClientSettings, named_by_option
from flowlog.errors import ConfigError, FlowlogError

UNFINISHED_RUN: Final = "unfinished-run"
TURN_WAIT_S: Final = 30.0
MEMBERS_WAIT_S: Final = 15.0
"""A group drops a killed worker after its session timeout, which is shorter."""
POLL_S: Final = 0.05
_TEMPORARY_BROKER: Final = {
    "durability": "replicated",  # The folder is deleted at the end, so it needs no syncs.
    "offsets.topic.num.partitions": "1",  # Each partition takes time to create and to close.
    "transaction.state.log.num.partitions": "1",
}
_RUN_CLIENTS: Final = {"session.timeout.ms": "60000", "socket.timeout.ms": "60000"}
"""No other worker or broker could take over, and the threads of many sinks may delay the broker's replies."""
_COMMAND_BROKER: Final = {"log.retention.check.interval.ms": str(2**31 - 1)}
"""A look at the data deletes none of it, also if `flowlog dev -X` has kept it beyond the default."""

Use = Literal["run", "dev", "command"]


class Holder(msgspec.Struct, frozen=True):
    """The content of the `holder` file, which describes the process that runs the folder's broker.

    The addresses are "" until it serves them; `http` is the worker's.
    """

    use: Use
    pid: int
    bootstrap: str = ""
    http: str = ""


@dataclass(frozen=True, slots=True)
class DataFolder:
    """The paths of a data folder. `given` is its path as the user has written it."""

    path: Path
    given: str

    @classmethod
    def named(cls, given: str | os.PathLike[str]) -> DataFolder:
        return cls(data_path(given).absolute(), os.fspath(given))

    @classmethod
    def around(cls, state_dir: Path) -> DataFolder | None:
        """The folder that keeps its stores there; None for a temporary one, and for a cluster's worker."""
        folder = cls.named(state_dir.parent)
        is_own = folder.state_dir == state_dir.absolute() and folder.holder_file.exists()
        return folder if is_own else None

    @property
    def state_dir(self) -> Path:
        return self.path / "state"

    @property
    def tables_dir(self) -> Path:
        return self.path / "tables"

    @property
    def holder_file(self) -> Path:
        return self.path / "holder"

    @property
    def app_file(self) -> Path:
        return self.path / "app"

    @property
    def unfinished_run(self) -> Path:
        return self.path / UNFINISHED_RUN

    @property
    def option(self) -> str:
        """The option that names the folder in hints, as `ClientSettings.option`."""
        return f" --data {shlex.quote(self.given)}"


@dataclass(frozen=True, slots=True)
class OpenFolder:
    """A data folder whose broker is running, with the settings for connecting to it."""

    folder: DataFolder
    holder: Holder
    properties: Mapping[str, str] = field(default_factory=dict)

    @property
    def settings(self) -> ClientSettings:
        settings = ClientSettings(bootstrap=self.holder.bootstrap, properties=self.properties)
        timeout_ms = settings.number("socket.timeout.ms", round(1000 * settings.timeout_s))
        return replace(settings, timeout_s=timeout_ms / 1000)

    @property
    def is_stopped(self) -> bool:
        """Whether the broker runs only for a command, so that no worker will come."""
        return self.holder.use == "command"


class FolderLock:
    """The lock on a data folder, which is taken on its `holder` file.

    The lock ends with its process, however that ends.
    """

    def __init__(self, folder: DataFolder) -> None:
        self.was_killed = False
        """Whether the last holder has ended without releasing the lock."""
        self._folder = folder
        self._descriptor = os.open(folder.holder_file, os.O_RDWR | os.O_CREAT, 0o600)
        self._is_held = False

    def take(self, use: Use, note: Callable[[str], None] = lambda text: None) -> Holder | None:
        """Take the lock. A command instead gets the run or `flowlog dev` that has it.

        Raises:
            ConfigError: the folder is in use.
        """
        until_s = time.monotonic() + TURN_WAIT_S
        is_noted = False
        while not self._try_lock():
            holder = self._holder()
            is_lasting = holder is not None and holder.use != "command"
            if holder and is_lasting and use == "command" and holder.bootstrap:
                return holder
            if (is_lasting and use != "command") or time.monotonic() > until_s:
                raise self._in_use(holder)
            if holder and not is_noted:
                is_noted = True
                note(f"waiting for process {holder.pid}, which has {self._folder.given} open")
            time.sleep(POLL_S)
        self.was_killed = os.fstat(self._descriptor).st_size > 0
        self.announce(Holder(use, os.getpid()))
        sync(self._descriptor)  # A power cut counts as a kill.
        return None

    def announce(self, holder: Holder) -> None:
        os.ftruncate(self._descriptor, 0)
        os.pwrite(self._descriptor, msgspec.json.encode(holder), 0)

    def close(self) -> None:
        if self._is_held:
            os.ftruncate(self._descriptor, 0)
            unlock(self._descriptor)
        os.close(self._descriptor)

    def _try_lock(self) -> bool:
        self._is_held = try_lock(self._descriptor)
        return self._is_held

    def _holder(self) -> Holder | None:
        """Read who holds the lock. None while it is being written."""
        try:
            return msgspec.json.decode(os.pread(self._descriptor, 1 << 16, 0), type=Holder)
        except msgspec.DecodeError:
            return None

    def _in_use(self, holder: Holder | None) -> ConfigError:
        message = f"the data folder {self._folder.given} is in use by another process"
        if holder is None or holder.use == "command":
            hint = f"end that command. Commands can share the folder while flowlog dev{self._folder.option} runs"
        else:
            hint = f"stop that flowlog {holder.use}, or choose another folder"
        return ConfigError(f"{message} (pid {holder.pid})" if holder else message, hint=hint)


@contextmanager
def open_for_run(data_dir: str | os.PathLike[str] | None) -> Iterator[OpenFolder]:
    """Start a broker on the folder, which is created if it is missing; or on a temporary one.

    Raises:
        FlowlogError: OTHER_DATA, or the folder is in use.
    """
    with ExitStack() as stack:
        if data_dir is None:
            path = stack.enter_context(tempfile.TemporaryDirectory(prefix="flowlog-"))
            folder = DataFolder.named(path)
            bootstrap = _start_broker(stack, folder, _TEMPORARY_BROKER)
            stack.enter_context(named_by_option(bootstrap, ""))
            yield OpenFolder(folder, Holder("run", os.getpid(), bootstrap), _RUN_CLIENTS)
            return
        folder = DataFolder.named(data_dir)
        _refuse_several_brokers(folder)
        make_folder(folder.path, 0o700)
        lock = stack.enter_context(closing(FolderLock(folder)))
        lock.take("run")
        lock.announce(holder := Holder("run", os.getpid(), _start_broker(stack, folder, {})))
        stack.enter_context(named_by_option(holder.bootstrap, folder.option))
        end_sessions_of_last_run(folder, holder.bootstrap)
        yield OpenFolder(folder, holder, _RUN_CLIENTS)
        with suppress(FlowlogError):  # Under load, a member may have given up leaving.
            _end_worker_sessions(holder.bootstrap)


@contextmanager
def open_for_command(data_dir: str, note: Callable[[str], None]) -> Iterator[OpenFolder]:
    """Find the broker that runs on the folder, or else start one.

    Raises:
        ConfigError: it is no data folder, or another command keeps it open.
        FlowlogError: OTHER_DATA.
    """
    folder = DataFolder.named(data_dir)
    if not any((folder.path / name).is_dir() for name in ("broker", "broker-1")):
        problem = "is not a data folder" if folder.path.exists() else "does not exist"
        raise ConfigError(
            f"--data: {data_dir} {problem}",
            hint="name the folder that flowlog run or flowlog dev has got as --data",
        )
    if not app_argument() and folder.app_file.is_file():
        set_app_argument(os.fsdecode(folder.app_file.read_bytes()))
    with ExitStack() as stack:
        lock = stack.enter_context(closing(FolderLock(folder)))
        if (holder := lock.take("command", note)) is None:
            _refuse_several_brokers(folder)
            holder = Holder("command", os.getpid(), _start_broker(stack, folder, _COMMAND_BROKER))
            end_sessions_of_last_run(folder, holder.bootstrap)
            if lock.was_killed:
                _wait_for_empty_groups(ClientSettings(bootstrap=holder.bootstrap), note)
        stack.enter_context(named_by_option(holder.bootstrap, folder.option))
        yield OpenFolder(folder, holder)


def end_sessions_of_last_run(folder: DataFolder, bootstrap: str) -> None:
    """Remove the worker of a killed run from its groups, before a new worker starts.

    It would otherwise keep its tasks for a whole session timeout.
    """
    if folder.unfinished_run.exists():
        _end_worker_sessions(bootstrap)


def _end_worker_sessions(bootstrap: str) -> None:
    from flowlog.client.cluster import Cluster
    from flowlog.client.groups import describe_group, list_groups, remove_member
    from flowlog.streams.activity.connector_status import worker_of
    from flowlog.streams.transports.shared.group_protocol import ASSIGNOR

    cluster = Cluster(ClientSettings(bootstrap=bootstrap))
    for name in (listing.group_id for listing in list_groups(cluster) if listing.state != "empty"):
        group = describe_group(cluster, name)
        for member in group.members:
            if group.assignor == ASSIGNOR or worker_of(member.client_id):
                remove_member(cluster, group, member.member_id)


def _start_broker(stack: ExitStack, folder: DataFolder, properties: Mapping[str, str]) -> str:
    from flowlog.broker.embedded import Broker

    remote = folder.path / "remote-storage"
    broker = Broker(
        data_dir=folder.path / "broker",
        properties=properties,
        remote_storage=remote if remote.is_dir() else None,
    )
    return stack.enter_context(broker).bootstrap


def _refuse_several_brokers(folder: DataFolder) -> None:
    if count := len(list(folder.path.glob("broker-*"))):
        raise FlowlogError(
            f"{folder.path} has the data of several brokers",
            code="OTHER_DATA",
            hint=f"start them with flowlog dev --brokers {count}{folder.option}, or choose another folder",
        )


def _wait_for_empty_groups(settings: ClientSettings, note: Callable[[str], None]) -> None:
    """Wait until the groups have no members.

    Until then, a command would take a killed worker for a running one.
    """
    from flowlog.client.cluster import Cluster
    from flowlog.streams.transports.direct.transport import admin_of

    admin = admin_of(Cluster(settings))
    until_s = time.monotonic() + MEMBERS_WAIT_S
    if groups := list(filter(admin.members, admin.group_names())):
        note("waiting for the broker to notice that the last worker was killed")
    while (groups := list(filter(admin.members, groups))) and time.monotonic() < until_s:
        time.sleep(5 * POLL_S)
