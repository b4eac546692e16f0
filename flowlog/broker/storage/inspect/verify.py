"""`flowlog log verify`: looks for damage in a data directory, a partition's folder, or one file."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Final
from uuid import UUID

from flowlog.broker.storage import directory_files as df
from flowlog.broker.storage.append_times_file import APPEND_TIMES
from flowlog.broker.storage.directory_survey import RESTORE
from flowlog.broker.storage.files.file_system import (
    TEMPORARY_SUFFIX,
    DirEntry,
    ReadableFiles,
    read_file,
)
from flowlog.broker.storage.files.names import (
    is_deleted_name,
    parse,
    parse_aside_name,
    parse_directory_name,
    parse_stray_name,
)
from flowlog.broker.storage.files.text_formats import (
    CorruptCheckpointError,
    decode_properties,
    decode_topic_id,
    encode_properties,
    encode_topic_id,
)
from flowlog.broker.storage.inspect.directory_facts import (
    CHECKPOINTS,
    DirectoryFacts,
    is_data_directory,
    read_facts,
)
from flowlog.broker.storage.inspect.findings import Finding, PartitionContext, TopicFacts, Topics
from flowlog.broker.storage.inspect.partition_check import PartitionCheck
from flowlog.broker.storage.inspect.small_files import check_canonical
from flowlog.broker.storage.log_directory import LOCK, METADATA_TOPIC_ID
from flowlog.broker.storage.reserve import NAME as RESERVE
from flowlog.broker.storage.written_logs import WRITTEN_LOGS

KNOWN_FILES: Final = (
    *CHECKPOINTS,
    df.META_PROPERTIES,
    df.DIRECTORY_IDS,
    df.PLACES,
    df.PLACES + df.NEW_SUFFIX,
    df.CLOCK_AHEAD,
    df.SHUTDOWN_EPOCH,
    df.CLEAN_MARKER,
    LOCK,
    RESERVE,
    WRITTEN_LOGS,
    APPEND_TIMES,
)
METADATA_FACTS: Final = TopicFacts("__cluster_metadata")


def context_of(
    facts: DirectoryFacts, key: df.LogKey, topics: Topics | None, common: PartitionContext
) -> PartitionContext:
    """One partition's context, from its directory's files with `common` as the default."""
    default = METADATA_FACTS if key[0] == METADATA_TOPIC_ID else None
    topic = (topics or {}).get(key[0], default)
    return replace(
        common,
        is_in_use=not facts.is_at_rest,
        is_compacted=common.is_compacted or (topic is not None and topic.is_compacted),
        topic=None if topic is None else topic.name,
        log_start_offset=facts.log_start_offset(key),
        recovery_point=facts.offset(df.RECOVERY_POINTS, key),
    )


class DirectoryCheck:
    """A check of one data directory for damage; used once."""

    def __init__(
        self,
        files: ReadableFiles,
        directory: str,
        *,
        topics: Topics | None = None,
        common: PartitionContext | None = None,
    ) -> None:
        """`topics`: what the metadata log says, by topic id; None: it is not known."""
        self._files = files
        self._directory = directory
        self._topics = topics
        self._common = common or PartitionContext()
        self._facts = read_facts(files, directory)
        self._ends: dict[df.LogKey, int] = {}
        self._strays: set[df.LogKey] = set()

    def findings(self) -> Iterator[Finding]:
        """Raises OSError when the directory itself cannot be listed."""
        entries = sorted(self._files.list_dir(self._directory), key=lambda entry: entry.name)
        yield from self._facts.findings
        yield from self._check_identity()
        for entry in entries:
            yield from self._check_name(entry)
        for entry in entries:
            key = parse_directory_name(entry.name)
            if entry.is_directory and key is not None:
                yield from self._check_partition(entry.name, key)
        if self._facts.is_at_rest:
            yield from self._check_offsets()

    def _check_identity(self) -> Iterator[Finding]:
        path = f"{self._directory}/{df.META_PROPERTIES}"
        try:
            data = read_file(self._files, path)
            properties = decode_properties(data)
        except OSError as error:
            yield Finding(path, None, f"cannot be read: {error.strerror or error}")
            return
        except CorruptCheckpointError as error:
            yield Finding(path, None, str(error))
            return
        if properties.get("version") not in (df.META_VERSION, df.TIERED_META_VERSION):
            yield Finding(path, None, f"version {properties.get('version')} is unknown")
        node_id = properties.get("node.id", "")
        if not (node_id.isascii() and node_id.isdecimal()):
            yield Finding(path, None, "has no node.id")
        for name in ("cluster.id", "directory.id"):
            if not _is_topic_id(properties.get(name, "")):
                yield Finding(path, None, f"{name} is not a valid id")
        if not data.startswith(b"#"):  # Kafka puts the date first.
            yield from check_canonical(path, data, encode_properties(properties))

    def _check_name(self, entry: DirEntry) -> Iterator[Finding]:
        path = f"{self._directory}/{entry.name}"
        if entry.is_directory:
            key = parse_directory_name(entry.name)
            if (stray := parse_stray_name(entry.name)) is not None:
                self._strays.add(stray)
                yield Finding(
                    path,
                    None,
                    "is a log that is not served: its topic is not known. The broker creates the"
                    f" topic when it starts with -X {RESTORE}=true",
                )
            elif key is None and not (is_deleted_name(entry.name) or parse_aside_name(entry.name)):
                yield Finding(path, None, "is not a partition folder")
            elif key is not None and self._is_unknown_topic(key[0]):
                yield Finding(path, None, "belongs to no topic in the metadata log")
        elif entry.name.endswith(TEMPORARY_SUFFIX):
            if self._facts.is_at_rest:
                yield Finding(path, None, "left over from an interrupted operation")
        elif entry.name not in KNOWN_FILES and not entry.name.startswith(f"{WRITTEN_LOGS}."):
            yield Finding(path, None, "does not belong in a data directory")

    def _is_unknown_topic(self, topic_id: UUID) -> bool:
        if self._topics is None or not self._facts.is_at_rest:
            return False
        return topic_id != METADATA_TOPIC_ID and topic_id not in self._topics

    def _check_partition(self, name: str, key: df.LogKey) -> Iterator[Finding]:
        known = context_of(self._facts, key, self._topics, self._common)
        check = PartitionCheck(self._files, f"{self._directory}/{name}", known)
        try:
            yield from check.findings()
        except FileNotFoundError as error:
            if not known.is_in_use:  # Else the topic was deleted since.
                yield Finding(f"{self._directory}/{name}", None, str(error.strerror))
        except OSError as error:
            yield Finding(f"{self._directory}/{name}", None, f"cannot be read: {error.strerror}")
        if check.log_end_offset is not None:
            self._ends[key] = check.log_end_offset

    def _check_offsets(self) -> Iterator[Finding]:
        """At rest every log has its row in each checkpoint, and each row fits its log."""
        for name, offsets in self._facts.offsets.items():
            path = f"{self._directory}/{name}"
            for key, end in self._ends.items():
                if key not in offsets and name not in (df.LOG_STARTS, df.CLEANED_TO):
                    yield Finding(path, None, f"has no row for {_log_name(key)}")
                elif (offset := offsets.get(key, 0)) > end:
                    yield Finding(
                        path, None, f"{offset} for {_log_name(key)}, whose log ends at {end}"
                    )
                elif name == df.RECOVERY_POINTS and offset < end:
                    what = f"{offset} for {_log_name(key)}, whose log was flushed to its end, {end}"
                    yield Finding(path, None, what)
            for key, offset in offsets.items():
                if key not in self._ends and key not in self._strays and offset:
                    yield Finding(
                        path, None, f"{offset} for {_log_name(key)}, which has no log here"
                    )


def _log_name(key: df.LogKey) -> str:
    return f"{key[0]}-{key[1]}"


def _is_topic_id(text: str) -> bool:
    try:
        return encode_topic_id(decode_topic_id(text)) == text
    except ValueError:
        return False


def data_directory_of(files: ReadableFiles, path: str) -> str | None:
    """The data directory that a path is or lies in; None for a copy that was taken out of one."""
    for _ in range(3):
        if is_data_directory(files, path):
            return path
        path = path.rpartition("/")[0]
    return None


def verify_path(
    files: ReadableFiles,
    path: str,
    *,
    is_directory: bool,
    topics: Topics | None = None,
    common: PartitionContext | None = None,
) -> Iterator[Finding]:
    """Check an absolute path; a single file is also checked against its partition's others.

    `topics` is what the metadata log of the data directory says, if there is one.
    Raises OSError when the place cannot be listed.
    """
    if is_directory and is_data_directory(files, path):
        yield from DirectoryCheck(files, path, topics=topics, common=common).findings()
        return
    folder = path if is_directory else path.rpartition("/")[0]
    if not is_directory and is_data_directory(files, folder):
        check = DirectoryCheck(files, folder, topics=topics, common=common)
        yield from _about(path, check.findings())
        return
    partition = PartitionCheck(
        files, folder, _context(files, folder, topics, common or PartitionContext())
    )
    if is_directory:
        yield from partition.findings()
    else:
        yield from _about(path, _findings_of_file(partition, path.rpartition("/")[2]))


def _findings_of_file(partition: PartitionCheck, name: str) -> Iterator[Finding]:
    """Run the smallest check that covers one file; findings may include other files."""
    match parse(name):
        case base_offset, ".log" | ".index" | ".timeindex":
            return partition.segment_findings(base_offset)
        case _, ".snapshot" | ".txnindex":
            return partition.small_findings(name)
        case _:
            return partition.findings()


def _about(path: str, findings: Iterator[Finding]) -> Iterator[Finding]:
    return (finding for finding in findings if finding.path == path)


def _context(
    files: ReadableFiles, folder: str, topics: Topics | None, common: PartitionContext
) -> PartitionContext:
    parent, _, name = folder.rpartition("/")
    key = parse_directory_name(name)
    if not is_data_directory(files, parent):
        return common
    facts: DirectoryFacts = read_facts(files, parent)
    if key is None:
        return replace(common, is_in_use=not facts.is_at_rest)
    return context_of(facts, key, topics, common)
