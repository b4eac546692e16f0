"""Programs that write a log and rotate it. Each calls `pause` wherever a reader may come between."""

import bz2
import gzip
import io
import logging.handlers
import lzma
import os
import shutil
import subprocess
import zipfile
from contextlib import suppress
from datetime import date, timedelta
from pathlib import Path

from tests.e2e.clients.cache import UnavailableError


def zipped(data):
    with zipfile.ZipFile(content := io.BytesIO(), "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("log", data)
    return content.getvalue()


PACKERS = {".gz": gzip.compress, ".bz2": bz2.compress, ".xz": lzma.compress, ".zip": zipped}


def append(path, data):
    with path.open("ab") as file:
        file.write(data.encode() if isinstance(data, str) else data)


class Program:
    """Appends to `path`. `key` is the name under which the source finds that file."""

    keeps_order = True
    empties_first = False

    def __init__(self, path, pause):
        self.path, self.key, self.pause, self.count = path, path, pause, 0
        path.touch()

    def write(self, line):
        append(self.path, line[:3])
        self.pause()
        append(self.path, line[3:] + "\n")

    @property
    def day(self):
        return date(2026, 1, 1) + timedelta(self.count)

    def copy(self, source, target):
        data = PACKERS.get(target.suffix, bytes)(source.read_bytes())
        half = len(data) // 2
        for part in data[:1], data[1:half], data[half:-4], data[half:][-4:]:
            append(target, part)
            self.pause()

    def compress(self, source, suffix):
        self.copy(source, Path(f"{source}{suffix}"))
        source.unlink()


class CopyTruncate(Program):
    def rotate(self):
        self.copy(self.path, Path(f"{self.path}-{self.day}"))
        os.truncate(self.path, 0)


class Log4j(Program):
    """A `filePattern`. With `{i}`, the newest file has the index 1, as for `fileIndex="min"`."""

    def __init__(self, path, pause, names, suffix=""):
        super().__init__(path, pause)
        self.names, self.suffix = names, suffix

    def name(self, index, suffix=""):
        name = self.names.format(stem=self.path.stem, i=index, day=self.day)
        return self.path.parent / (name + suffix)

    def rotate(self):
        for index in range(self.count, 0, -1) if "{i}" in self.names else ():
            with suppress(FileNotFoundError):
                self.name(index, self.suffix).rename(self.name(index + 1, self.suffix))
            self.pause()
        self.name(1).parent.mkdir(exist_ok=True)
        self.path.rename(self.name(1))
        self.pause()
        self.path.touch()
        if self.suffix:
            self.pause()
            self.compress(self.name(1), self.suffix)


class Dated(Program):
    """Writes to a new name each day, and compresses the file of the day before."""

    def __init__(self, path, pause):
        self.base = path
        super().__init__(path.with_stem(f"{path.stem}-2025-12-31"), pause)

    def rotate(self):
        old, self.path = self.path, self.base.with_stem(f"{self.base.stem}-{self.day}")
        self.key = self.path
        self.path.touch()
        self.pause()
        self.compress(old, ".gz")


class Kubelet(Program):
    """The log is a link. Its target is renamed, and compressed at the next rotation."""

    keeps_order = False  # Compression gives the older file the newer time.

    def __init__(self, path, pause):
        pod = path.parent.parent / "pods" / path.stem
        pod.mkdir(parents=True)
        super().__init__(pod / "0.log", pause)
        path.symlink_to(self.path)
        self.key, self.last = path, None

    def rotate(self):
        if self.last and self.last.exists():
            append(unfinished := Path(f"{self.last}.tmp"), gzip.compress(self.last.read_bytes()))
            self.pause()
            unfinished.rename(f"{self.last}.gz")
            self.pause()
            self.last.unlink()
        self.last = self.path.rename(f"{self.path}.{self.day:%Y%m%d}-120000")
        self.pause()
        self.path.touch()


class PythonHandler(Program):
    def __init__(self, path, pause, *, is_timed=False, suffix=""):
        super().__init__(path, pause)
        if is_timed:
            self.handler = logging.handlers.TimedRotatingFileHandler(path, "D", delay=True)
        else:
            self.handler = logging.handlers.RotatingFileHandler(path, backupCount=30, delay=True)
        if suffix:
            self.handler.namer, self.handler.rotator = lambda name: name + suffix, self.move

    def move(self, source, target):
        if os.path.exists(source):
            self.copy(Path(source), Path(target))
            os.remove(source)

    def write(self, line):
        self.handler.emit(logging.makeLogRecord({"msg": line}))
        self.handler.close()

    def rotate(self):
        self.handler.rolloverAt = (20_000 + self.count) * 86_400
        self.handler.doRollover()


class Logrotate(Program):
    """The real logrotate, with a configuration and a state file of its own."""

    def __init__(self, path, pause, directives):
        super().__init__(path, pause)
        self.directives = directives.split(", ")
        self.empties_first = "renamecopy" in directives
        (path.parent / "old").mkdir(exist_ok=True)

    def rotate(self):
        if (program := shutil.which("logrotate")) is None:
            raise UnavailableError("there is no logrotate on the PATH")
        config = self.path.parent.parent / "logrotate.conf"
        # With `dateext`, it rotates only once for each name.
        lines = ["rotate 99", "missingok", f"dateformat -%Y%m%d{self.count:02}", *self.directives]
        config.write_text("\n".join([f'"{self.path}" {{', *lines, "}\n"]))
        config.chmod(0o600)
        unpacked = Path(program).parents[1].glob("lib/*/libpopt.so.0")
        subprocess.run(
            [program, "--force", "--state", config.with_suffix(".state"), config],
            env=os.environ | {"LD_LIBRARY_PATH": ":".join(str(one.parent) for one in unpacked)},
            check=True,
        )
