"""Where a worker keeps the stores of an app: those of one task share a RocksDB.

A RocksDB costs about ten descriptors, a memtable and a flush of its own. The shared one is that of the
task's *host*, the first store by name whose folder `APP/STORE/PARTITION` has one. So a task keeps its
database when stores are added. The other stores are its *guests*.

A store may have a RocksDB of its own, as when it comes from another task. A small one is copied into the host's, and deleted once
the copy is on disk. A large one stays where it is, because a copy would stop the worker for long.
"""

from __future__ import annotations

import shutil
import threading
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Final
from weakref import WeakValueDictionary

from flowlog.streams.errors import StateError

from .budget import StateMemory
from .rocks import RocksStore
from .rocks_database import DATABASE_FOLDER, Database, is_held, owner_text
from .rocks_snapshot import HOST_SPACE, guest_space

COPIED_BYTES_MAX: Final = 1 << 20

_TaskKey = tuple[Sequence[str], int]


class StoreFolders:
    """The opener of the stores in an app's folder. Any thread may call it."""

    def __init__(
        self,
        folder: Path,
        memory: StateMemory,
        tasks: Iterable[Collection[str]],
        *,
        deletes_former_guests: bool = False,
    ) -> None:
        """`tasks`: the names of the stores of each sub-topology. Any other store is alone.

        `deletes_former_guests`: the rows of stores that have left a task go, since no erasure would reach them.
        """
        self._deletes_former_guests = deletes_former_guests
        self._folder = folder
        self._memory = memory
        self.set_tasks(tasks)
        self._databases = WeakValueDictionary[_TaskKey, Database]()
        self._locks = defaultdict[_TaskKey, threading.Lock](threading.Lock)

    def set_tasks(self, tasks: Iterable[Collection[str]]) -> None:
        """Replace the `tasks`. Their stores must not be open."""
        self._neighbors = {name: tuple(sorted(names)) for names in tasks for name in names}

    def open_store(self, name: str, partition: int) -> RocksStore:
        """Open or create one partition of a store. Raises as `Database`."""
        task = self._neighbors.get(name, (name,)), partition
        with self._locks[task]:
            while True:
                database = self._databases.get(task) or self._open_database(*task)
                with database.lock:
                    if not database.is_closed:
                        self._databases[task] = database
                        return self._store_in(database, name, partition)
                del self._databases[task]

    def has_task(self, name: str, partition: int) -> bool:
        """Whether the store's task has a database, so that `open_store` creates none."""
        names = self._neighbors.get(name, (name,))
        return any(_has_database(self._path(neighbor, partition)) for neighbor in names)

    def _store_in(self, database: Database, name: str, partition: int) -> RocksStore:
        path = self._path(name, partition)
        if path == database.path:
            return RocksStore(database, space=HOST_SPACE)
        if _has_database(path):
            return RocksStore(path, self._memory)
        return RocksStore(database, space=guest_space(name))

    def _open_database(self, names: Sequence[str], partition: int) -> Database:
        stored = [name for name in names if _has_database(self._path(name, partition))]
        host, *others = stored or names[:1]
        small = [name for name in others if _size(self._path(name, partition)) <= COPIED_BYTES_MAX]
        path = self._path(host, partition)
        database = Database(path, self._memory, store_count=len(names))
        if self._deletes_former_guests and host in self._neighbors:
            try:
                database.delete_guests(map(guest_space, names))
            except StateError:
                database.close()
                raise
        if not small:
            return database
        with closing(database), ExitStack() as guests:
            for name in small:
                guest = guests.enter_context(closing(RocksStore(database, space=guest_space(name))))
                with closing(RocksStore(self._path(name, partition), self._memory)) as earlier:
                    guest.copy_from(earlier)
        for name in small:
            folder = self._path(name, partition)
            shutil.rmtree(folder / "copied", ignore_errors=True)
            (folder / DATABASE_FOLDER).rename(folder / "copied")  # A crash leaves no half of it.
            shutil.rmtree(folder)
        return Database(path, self._memory, store_count=len(names))

    def _path(self, name: str, partition: int) -> Path:
        return self._folder / name / str(partition)


def _has_database(path: Path) -> bool:
    return (path / DATABASE_FOLDER).is_dir()


def _size(path: Path) -> int:
    """The bytes in a database's table files.

    Another process may have it open, and delete files meanwhile.
    """
    total_bytes = 0
    for table in (path / DATABASE_FOLDER).glob("*.sst"):
        with suppress(FileNotFoundError):
            total_bytes += table.stat().st_size
    return total_bytes


def delete_stores(folder: Path) -> None:
    """Delete all stores below a folder, and the folder.

    Raises:
        StateError: a process has one of them open.
    """
    from rocksdict import Options, Rdict

    for database in sorted(folder.glob(f"**/{DATABASE_FOLDER}")):
        try:
            Rdict.destroy(str(database), Options(raw_mode=True))
        except Exception as error:
            if not is_held(error):
                raise StateError(f"store {database.parent} cannot be deleted: {error}") from error
            raise StateError(
                f"store {database.parent} is held by another process{owner_text(database.parent)}",
                hint="stop it, or name another --state-dir",
            ) from error
    shutil.rmtree(folder)
