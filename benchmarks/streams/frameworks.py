"""How to run each framework's program; what has to be installed goes into a cache."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final, Protocol

from benchmarks.streams.jobs import LARGE, QUERIES, RESTORE, REVENUE
from benchmarks.streams.program import Program
from flowlog.base.ports import LOOPBACK, free_ports

QUIX_STREAMS: Final = "quixstreams==3.28.2"
_HERE = Path(__file__).parent
_JVM_OPTIONS: Final = (
    *("-XX:+UseParallelGC", "-Xmx4g", "-Xmn256m"),
    "-XX:-UseDynamicNumberOfCompilerThreads",  # The time of a thread that has ended is unknown.
)
_READY_S: Final = 60.0
_EVENTS_MIN: Final = 2_000


class MissingToolError(Exception):
    """A program that this machine would need is not installed."""


class Framework(Protocol):
    """A framework with its settings."""

    @property
    def name(self) -> str: ...

    @property
    def updates_windows(self) -> bool:
        """Whether it emits a window's result many times, and not once when the window closes."""

    def running(self, *arguments: str) -> AbstractContextManager[Sequence[Program]]:
        """Run a job with empty state folders. The arguments are JOB BOOTSTRAP INPUT OUTPUT NAME."""


@dataclass(frozen=True, slots=True)
class Flowlog:
    """New worker processes for each run.

    They run this checkout, or the flowlog and the other packages that the interpreter `python` has.
    """

    name: str
    options: tuple[str, ...] = ()
    process_count: int = 1
    python: Path | None = None
    updates_windows: bool = False

    @contextmanager
    def running(self, *arguments: str) -> Iterator[Sequence[Program]]:
        command = [*self._command(), *self.options, *arguments]
        with TemporaryDirectory(prefix="flowlog-bench-") as folder, ExitStack() as programs:
            yield [
                programs.enter_context(Program([*command, str(Path(folder, str(number)))]))
                for number in range(self.process_count)
            ]

    def _command(self) -> list[str]:
        code = "from benchmarks.streams.programs.flowlog_program import main; main()"
        if self.python is None:
            return [sys.executable, "-c", code]
        # The checkout is on the path only while `benchmarks` is imported: it has a flowlog too.
        ours = "import sys; sys.path.insert(0, ''); import benchmarks; del sys.path[0]"
        return [str(self.python.absolute()), "-I", "-c", f"{ours}; {code}"]


class Jvm:
    """A JVM that runs one job after another, and so stays warm. It starts at its first job.

    Its folder has a `pom.xml` that names the jars, and the `*.java` files that use them.
    """

    def __init__(self, folder: str, version: str) -> None:
        self._folder, self._version = _HERE / folder, version
        self._stack = ExitStack()
        self._program: Program | None = None

    @contextmanager
    def running(self, *arguments: str) -> Iterator[Program]:
        """Run a job. Raises MissingToolError if Java or Maven is not installed."""
        program = self._program = self._program or self._stack.enter_context(
            Program(self._command())
        )
        try:
            _wait_ready(program)
            program.send(*arguments)
            yield program
            program.send("stop")
            _wait_ready(program)
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        """End the process. The next job starts a new one."""
        self._program = None
        self._stack.close()

    def _command(self) -> list[str]:
        built = cache_folder() / f"{self._folder.name}-{self._version}"
        jars, classes = built / "jars", built / "classes"
        fetched, pom = jars / ".complete", (self._folder / "pom.xml").read_bytes()
        if not fetched.exists() or fetched.read_bytes() != pom:
            print(f"  fetching the jars of {built.name}", flush=True)
            self._fetch(built, jars)
            fetched.write_bytes(pom)
        sources = [*self._folder.glob("*.java"), *(_HERE / "jvm").glob("*.java")]
        _run(["javac", "-nowarn", "-d", str(classes), "-cp", str(jars / "*"), *map(str, sources)])
        path = os.pathsep.join([str(classes), str(jars / "*")])
        return ["java", *_JVM_OPTIONS, "-cp", path, "Main"]

    def _fetch(self, built: Path, jars: Path) -> None:
        built.mkdir(parents=True, exist_ok=True)
        pom = built / "pom.xml"  # A copy: Maven writes beside it.
        pom.write_bytes((self._folder / "pom.xml").read_bytes())
        command = ["mvn", "-B", "-q", "-f", str(pom), "dependency:copy-dependencies"]
        _run([*command, f"-Dversion.framework={self._version}", f"-DoutputDirectory={jars}"])


@dataclass(frozen=True, slots=True)
class Script:
    """A file of `programs/` that runs with packages of its own, in a new process for each job.

    `python_version` is set if the packages do not run on this Python.
    """

    name: str
    packages: tuple[str, ...]
    python_version: str | None = None

    def running(self, *arguments: str) -> Program:
        python = python_with(self.packages, self.python_version)
        path = _HERE / "programs" / self.name
        return Program([str(python), "-I", str(path), *arguments])


@dataclass(frozen=True, slots=True)
class Peer:
    """Another framework, and the `jobs` that it has. `state` is "heap" or "rocksdb".

    Attributes:
        event_divisors: by how much it gets fewer events in a job, so that its runs are not much longer.
        runs_processes: it gets a process in place of each thread, because of Python's global lock.
    """

    name: str
    host: Jvm | Script
    jobs: tuple[str, ...] = ()
    thread_count: int = 2
    state: str = "rocksdb"
    event_divisors: Mapping[str, int] = field(default_factory=dict, hash=False)
    updates_windows: bool = False
    reads_debezium: bool = False
    runs_processes: bool = False

    @property
    def has_jit(self) -> bool:
        """Whether it gets faster from run to run."""
        return isinstance(self.host, Jvm)

    def event_count(self, job: str, full_count: int) -> int:
        """Its part of the events that flowlog gets. A tiny input stays whole."""
        return max(full_count // self.event_divisors.get(job, 1), min(full_count, _EVENTS_MIN))

    @contextmanager
    def running(self, *arguments: str) -> Iterator[Sequence[Program]]:
        with TemporaryDirectory(prefix="flowlog-bench-") as folder, ExitStack() as programs:
            shared = *arguments, folder, str(self.thread_count), self.state
            yield [
                programs.enter_context(self.host.running(*shared, *own))
                for own in self._process_arguments()
            ]

    def _process_arguments(self) -> list[list[str]]:
        """Each of several processes gets its number, and an address for each of them."""
        if not self.runs_processes:
            return [[]]
        addresses = [f"{LOOPBACK}:{port}" for port in free_ports(self.thread_count)]
        return [[str(number), *addresses] for number in range(self.thread_count)]


def _wait_ready(jvm: Program) -> None:
    jvm.wait_until(lambda: jvm.report("ready") is not None, "become ready", _READY_S)


def python_with(packages: Sequence[str], version: str | None = None) -> Path:
    """The Python of a cached virtual environment that has these packages.

    It is this Python, unless a `version` such as "3.12" is given.
    Raises MissingToolError if neither that version nor micromamba is installed.
    """
    folder = cache_folder() / "-".join(packages).replace("==", "-")
    python = folder / ("Scripts" if os.name == "nt" else "bin") / "python"
    if not (folder / ".complete").exists():
        print(f"  installing {', '.join(packages)}", flush=True)
        base = _find_python(version) if version else sys.executable
        _run([base, "-m", "venv", "--clear", str(folder)])
        _run([str(python), "-m", "pip", "install", "--quiet", *packages])
        (folder / ".complete").touch()
    return python


def _find_python(version: str) -> str:
    """That Python from the PATH, or else from conda-forge."""
    name = f"python{version}"
    folder = cache_folder() / name
    installed = str(folder / "bin" / name)
    for python in name, installed:
        # A version manager's stub can be on the PATH, and fail.
        with suppress(OSError, subprocess.CalledProcessError):
            subprocess.run([python, "-c", ""], check=True, capture_output=True)
            return python
    if shutil.which("micromamba") is None:
        raise MissingToolError(f"this needs {name} on the PATH, or micromamba to install it")
    create = ["micromamba", "create", "--yes", "--quiet", "--prefix", str(folder)]
    _run([*create, "--channel", "conda-forge", f"python={version}"])
    return installed


def _run(command: Sequence[str]) -> None:
    try:
        subprocess.run(command, check=True)
    except FileNotFoundError as error:
        raise MissingToolError(f"{command[0]} is not installed") from error


def cache_folder() -> Path:
    """Where events, virtual environments and jars are kept between runs."""
    base = os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache"
    return Path(base) / "flowlog-benchmarks"


FRAMEWORKS: Final[dict[str, Framework]] = {
    "flowlog": Flowlog("flowlog"),
    # A new classic group waits for both workers, so no task moves while the clock runs.
    "flowlog-2": Flowlog("flowlog, 2 processes", ("--classic",), process_count=2),
    "flowlog-views": Flowlog("flowlog, views", ("--views",)),
    "flowlog-views-2": Flowlog(
        "flowlog, views, 2 processes", ("--views", "--classic"), process_count=2
    ),
    "flowlog-views-partitioned": Flowlog(
        "flowlog, partitioned views", ("--views", "--partitioned")
    ),
    "flowlog-views-partitioned-2": Flowlog(
        "flowlog, partitioned views, 2 processes",
        ("--views", "--partitioned", "--classic"),
        process_count=2,
    ),
    "flowlog-librdkafka": Flowlog("flowlog, librdkafka", ("--librdkafka",)),
    "flowlog-at-least-once": Flowlog("flowlog, at least once", ("--processing=at_least_once",)),
    "kafka-streams": Peer(
        "Kafka Streams",
        Jvm("kafka_streams", "4.3.0"),
        (*QUERIES, LARGE, RESTORE),
        event_divisors=dict.fromkeys(("q5", "q7", "q11", "q17", "q4", "frames"), 4),
        updates_windows=True,
    ),
    "flink": Peer("Flink SQL", Jvm("flink", "2.2.0"), (*QUERIES, LARGE, REVENUE), state="heap"),
    "quix-streams": Peer(
        "Quix Streams",
        Script("quix_program.py", (QUIX_STREAMS,)),
        # Its interval join looks only back in time, and misses a bid that arrives before its auction.
        tuple(job for job in QUERIES if job != "q4"),
        event_divisors={"q1": 4, "q5": 16, "q7": 16, "q11": 16, "q17": 8, "fold": 4, "frames": 8},
        updates_windows=True,
        runs_processes=True,
    ),
    "bytewax": Peer(
        "Bytewax",
        Script(
            "bytewax_program.py",
            ("bytewax==0.21.1", "confluent-kafka==2.17.0", "orjson==3.13.0"),
            python_version="3.12",  # It has no build for a later one.
        ),
        QUERIES,
        state="heap",
        event_divisors={"q1": 3, "q5": 8, "q7": 3, "q11": 4, "q17": 2, "q4": 8, "fold": 2},
        runs_processes=True,
    ),
    "pathway": Peer(
        "Pathway",
        # Pathway imports a class that the newest OpenTelemetry lacks.
        Script("pathway_program.py", ("pathway==0.33.0", "opentelemetry-sdk==1.44.0")),
        (REVENUE,),
        state="heap",
        reads_debezium=True,
    ),
}


def close_peers() -> None:
    """End the JVMs. A command that may have run a peer must call this before it exits."""
    for framework in FRAMEWORKS.values():
        if isinstance(framework, Peer) and isinstance(framework.host, Jvm):
            framework.host.close()
