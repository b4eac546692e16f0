"""Runs the checks of `flowlog log verify` on a broker's files, and prints the problems found.

It also lists the partitions of a data directory, for `flowlog log dump`.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from flowlog.broker.storage import directory_files as df
from flowlog.broker.storage.files.file_system import ReadableFiles
from flowlog.broker.storage.files.names import (
    PARTITION_METADATA,
    parse,
    parse_directory_name,
    parse_stray_name,
)
from flowlog.broker.storage.inspect.directory_facts import read_facts
from flowlog.broker.storage.inspect.findings import Finding, PartitionContext, Tally
from flowlog.broker.storage.inspect.verify import data_directory_of, verify_path
from flowlog.broker.storage.lenient_scan import ReadOnlyFiles
from flowlog.cli.common.options import Options
from flowlog.cli.common.output import Column, render
from flowlog.cli.common.text import printable, to_json
from flowlog.errors import FlowlogError

from .records import read_topics
from .rows import Row, Section, file_section, properties

COLUMNS: Final = (Column("file"), Column("position", "number"), Column("what"))
_SETTLE_S: Final = 0.05


def findings(
    chosen: Options,
    paths: Iterable[str],
    *,
    decode_records: bool,
    is_compacted: bool,
    tally: Tally,
) -> Iterator[Finding]:
    """Findings at absolute paths. Raises OSError for a path that cannot be listed."""
    files = ReadOnlyFiles()
    common = PartitionContext(
        decode_records=decode_records,
        is_compacted=is_compacted,
        tally=tally,
        settle=lambda: time.sleep(_SETTLE_S),
    )
    for path in paths:
        home = data_directory_of(files, path)
        topics = None if home is None else read_topics(files, home)
        if home is not None and not files.exists(f"{home}/{df.CLEAN_MARKER}"):
            chosen.note(
                f"{home} is in use, or was not stopped cleanly: the ends of its logs may be"
                " incomplete"
            )
        yield from verify_path(
            files, path, is_directory=os.path.isdir(path), topics=topics, common=common
        )


def print_findings(chosen: Options, found: Iterator[Finding]) -> int:
    """Print findings as they arrive (JSON and CSV: at the end); return their count."""
    if chosen.output in ("json", "csv"):
        rows = [_row(finding) for finding in found]
        sys.stdout.write(render(chosen.output, COLUMNS, rows))
        return len(rows)
    count = 0
    for finding in found:
        count += 1
        if chosen.output == "jsonl":
            line = to_json(_row(finding))
        else:
            line = printable(str(finding)).replace("\n", "\\n")
        sys.stdout.write(line + "\n")
    return count


def _row(finding: Finding) -> dict[str, object]:
    return {"file": finding.path, "position": finding.position, "what": finding.what}


DIRECTORY: Final = (
    Column("folder"),
    Column("topic"),
    Column("partition", "number"),
    Column("segments", "number"),
    Column("size_bytes", "bytes"),
    Column("first_offset", "number"),
    Column("log_start_offset", "number"),
    Column("recovery_point", "number"),
    Column("high_watermark", "number"),
)


def directory_sections(files: ReadableFiles, path: str) -> Iterator[Section]:
    """The sections for a data directory: its identity, and its partitions."""
    identity = f"{path}/{df.META_PROPERTIES}"
    section = file_section(files, identity, with_records=False, decoder=None)
    assert section is not None, "meta.properties can be shown"
    yield section
    yield Section(path, "partition", DIRECTORY, _partitions(files, path))


def _partitions(files: ReadableFiles, path: str) -> Iterator[Row]:
    offsets = read_facts(files, path).offsets
    for entry in sorted(files.list_dir(path), key=lambda entry: entry.name):
        if entry.is_directory and _key(entry.name) is not None:
            yield _partition_row(files, path, entry.name, offsets)


def _partition_row(
    files: ReadableFiles, directory: str, folder: str, offsets: Mapping[str, Mapping[Any, int]]
) -> Row:
    """One partition of a data directory, by names, sizes and checkpoints alone."""
    key = _key(folder)
    entries = files.list_dir(f"{directory}/{folder}")
    logs = [entry for entry in entries if entry.name.endswith(".log")]
    bases = sorted(named[0] for entry in logs if (named := parse(entry.name)) is not None)
    return {
        "folder": folder,
        "topic": _topic(files, f"{directory}/{folder}/{PARTITION_METADATA}"),
        "partition": None if key is None else key[1],
        "segments": len(logs),
        "size_bytes": sum(entry.size_bytes for entry in logs),
        "first_offset": bases[0] if bases else None,
        "log_start_offset": offsets.get(df.LOG_STARTS, {}).get(key, 0),
        "recovery_point": offsets.get(df.RECOVERY_POINTS, {}).get(key),
        "high_watermark": offsets.get(df.HIGH_WATERMARKS, {}).get(key),
    }


def _key(folder: str) -> df.LogKey | None:
    """The topic id and partition of a log folder, live or stray."""
    return parse_directory_name(folder) or parse_stray_name(folder)


def _topic(files: ReadableFiles, path: str) -> str | None:
    try:
        return next(
            (row["value"] for row in properties(files, path, ": ") if row["key"] == "topic"), None
        )
    except OSError, FlowlogError:
        return None
