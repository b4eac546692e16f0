"""Real files whose times and inodes, as `tail` sees them, depend only on a seed."""

import os
import random
from contextlib import contextmanager
from functools import partial
from types import SimpleNamespace

from flowlog.io.reading import file_pattern as files_pattern
from flowlog.io.tail_source import files as tail_files
from flowlog.io.tail_source import reading as tail_reading
from flowlog.io.tail_source import search as tail_search
from flowlog.io.tail_source import tracking as tail_tracking

TICK_NS = 4_000_000
START_NS = 10**18
REAL_NS = START_NS + 10**17
"""A later time was set by the operating system, so its file has changed."""


class SeededDisk:
    """Call `note_changes` between a change and a read. It is also the clock of `tail`.

    Each file is kept open, so the operating system reuses no inode. With a seed, this class reuses
    inodes at random, and changes between two ticks may get the same time.
    """

    def __init__(self, folder, monkeypatch, seed=None):
        self.now_ns, self.empties_first = START_NS, False
        self._folder, self._rng = folder, None if seed is None else random.Random(seed)
        self._files, self._held, self._free = {}, {}, []
        calls = {
            "stat": lambda path: self._seen(os.stat(path)),
            "fstat": lambda descriptor: self._seen(os.fstat(descriptor)),
            "scandir": self._scandir,
            "dup": self._hold,
            "close": self._release,
        }
        clock = SimpleNamespace(time=self.now_s, monotonic=self.now_s, time_ns=lambda: self.now_ns)
        for module in tail_files, tail_search, tail_tracking:
            monkeypatch.setattr(module, "os", SimpleNamespace(**vars(os) | calls))
        for module in tail_files, tail_search, tail_tracking, tail_reading:
            monkeypatch.setattr(module, "time", clock)
        with_stat = SimpleNamespace(**vars(os) | {"stat": calls["stat"]})
        monkeypatch.setattr(files_pattern, "os", with_stat)
        monkeypatch.setattr(tail_files, "birth_ns", self._birth_ns)
        monkeypatch.setattr(tail_search, "LogFile", self._log_file)

    def now_s(self):
        return self.now_ns / 1e9

    def tick(self, seconds=0):
        """Later changes get a later time."""
        self.note_changes()
        self.now_ns += TICK_NS + seconds * 10**9

    def note_changes(self):
        """Of several changes, emptying a file counts as the last, unless `empties_first` is set."""
        found = {}
        for folder, _, names in os.walk(self._folder):
            for path in folder, *(os.path.join(folder, name) for name in names):
                if not os.path.islink(path):
                    found[path] = os.stat(path)
        for descriptor in self._held:
            if (status := os.fstat(descriptor)).st_mtime_ns > REAL_NS and not status.st_nlink:
                os.utime(descriptor, ns=(0, self.now_ns))
        in_use = {one.st_ino for one in found.values()} | set(self._held.values())
        for real, file in self._files.items():
            if real not in in_use and not file.is_freed:
                file.is_freed = True
                self._free.append(file.inode)
        for path in sorted(found, key=lambda x: (bool(found[x].st_size) == self.empties_first, x)):
            if found[path].st_mtime_ns > REAL_NS:
                if self._rng is None or self._rng.random() < 0.25:
                    self.now_ns += TICK_NS
                os.utime(path, ns=(0, self.now_ns))
            if found[path].st_ino not in self._files:
                self._add(path, found[path].st_ino)

    def close(self):
        for file in self._files.values():
            os.close(file.descriptor)

    def _add(self, path, real):
        is_reused = self._rng and self._free and self._rng.random() < 0.8
        self._files[real] = SimpleNamespace(
            inode=self._free.pop(self._rng.randrange(len(self._free))) if is_reused else real,
            born_ns=self.now_ns,
            descriptor=os.open(path, os.O_RDONLY | os.O_NONBLOCK),
            is_freed=False,
        )

    def _inode(self, real):
        return self._files[real].inode if real in self._files else real

    def _birth_ns(self, descriptor):
        return self._files[os.fstat(descriptor).st_ino].born_ns

    def _log_file(self, path, status):
        return tail_files.LogFile(path, status, _found_s=self.now_s())

    def _seen(self, status):
        kept = "st_mode", "st_dev", "st_size", "st_mtime", "st_mtime_ns"
        return SimpleNamespace(
            st_ino=self._inode(status.st_ino),
            st_ctime_ns=status.st_mtime_ns,
            **{name: getattr(status, name) for name in kept},
        )

    @contextmanager
    def _scandir(self, folder):
        with os.scandir(folder) as entries:
            yield [
                SimpleNamespace(
                    inode=partial(self._inode, one.inode()),
                    **{x: getattr(one, x) for x in ("name", "path", "is_dir", "is_symlink")},
                )
                for one in sorted(entries, key=lambda one: one.name)
            ]

    def _hold(self, descriptor):
        self._held[copy := os.dup(descriptor)] = os.fstat(descriptor).st_ino
        return copy

    def _release(self, descriptor):
        self._held.pop(descriptor, None)
        os.close(descriptor)
