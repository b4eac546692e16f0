"""`fl.io.parquet`: its arguments. The writer, and so pyarrow, is imported when the sink is opened."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any, Final

from flowlog.base.extras import require
from flowlog.base.object_store import ObjectStore, ObjectStoreError
from flowlog.base.object_store.folder import check_writable
from flowlog.base.object_store.places import bucket_and_prefix, open_store
from flowlog.errors import ConfigError
from flowlog.io.writing.arrow_options import ColumnOptions, Decimals, sink_info
from flowlog.io.writing.columns import KeyNames
from flowlog.streams.connectors.clearing import StagedOutput, StagedOutputLostError, TargetFacts
from flowlog.streams.connectors.protocols import (
    ConnectorError,
    Diagnosis,
    Sink,
    SinkInfo,
    SinkRun,
    SinkWriter,
)
from flowlog.streams.durations import Duration

from .commits import STATE_FOLDER, has_commits, has_other_files
from .staged_outputs import StagedFolder, as_published, finish_publishing

_ENDPOINT: Final = re.compile(r"https?://(?:[\w.-]+|\[[\da-fA-F:]+])(?::\d+)?(?:/[^@?]*)?")
_S3_SETTINGS: Final = (
    "endpoint_url",
    "region_name",
    "aws_access_key_id",
    "aws_secret_access_key",
    "aws_session_token",
    "verify",
)


def parquet(
    path: str | os.PathLike[str],
    *,
    max_rows: int = 100_000,
    max_age: Duration = "1m",
    key: KeyNames = None,
    timestamp: str | None = None,
    decimals: Decimals | None = None,
    s3: Mapping[str, str] | None = None,
) -> Sink:
    """Write Parquet files to a folder or to S3, each record exactly once.

    A table is written as its changes, with the columns `_offset` and `_deleted`.

    Args:
        path: a folder that all workers share, or `s3://bucket/prefix/`.
        max_rows, max_age: a partition gets a file when so many rows wait, or one has waited so long.
        key: the name of the key's column, or one name for each part of the key. `()` leaves out the
            key of a stream.
        timestamp: the name of a column for each record's time.
        decimals: by column, its digits in all and after the point. The default is `(38, 18)`.
        s3: `endpoint_url`, `region_name`, `aws_access_key_id`, `aws_secret_access_key`,
            `aws_session_token`, `verify`. boto3 finds what is left out, as for any AWS program.

    Raises:
        ConfigError: an argument is not valid, or an extra is missing.
    """
    place = os.fspath(path)
    if not place:
        raise ConfigError("fl.io.parquet needs a path")
    if bucket_and_prefix(place):
        if "?" in place:  # The place is shown, and a query may hold a password.
            raise ConfigError("the path has a query", hint="an endpoint or credentials go in s3=")
        _check_s3(s3 or {})
    elif s3 is not None:
        raise ConfigError("s3= is given, but the path does not begin with s3://")
    else:
        place = os.path.abspath(os.path.expanduser(place))
    require("pyarrow", extra="parquet", needed_by="fl.io.parquet")
    info = sink_info("parquet", place, max_rows, max_age)
    columns = ColumnOptions(key, timestamp, dict(decimals or {}))
    return _ParquetSink(info, columns, place, dict(s3 or {}))


def _check_s3(settings: Mapping[str, str]) -> None:
    if unknown := sorted(settings.keys() - _S3_SETTINGS):
        raise ConfigError(f"s3= has no {unknown[0]!r}", hint=f"it has {', '.join(_S3_SETTINGS)}")
    if ("aws_access_key_id" in settings) != ("aws_secret_access_key" in settings):
        raise ConfigError("s3= needs both aws_access_key_id and aws_secret_access_key, or neither")
    if (endpoint := settings.get("endpoint_url")) and not _ENDPOINT.fullmatch(endpoint):
        raise ConfigError(
            "endpoint_url is not valid", hint="as in https://host:9000, without a password"
        )


@dataclass(frozen=True, slots=True)
class _ParquetSink:
    """The sink that `parquet` returns."""

    info: SinkInfo
    columns: ColumnOptions
    place: str
    s3: Mapping[str, str] = field(repr=False)

    undigested_fields = ("s3",)
    """New credentials change no result; see `StepDigests`."""

    @contextmanager
    def open(self, run: SinkRun) -> Iterator[SinkWriter]:
        from .writer import ParquetWriter

        with self._store() as store:
            finish_publishing(store)
            yield ParquetWriter(store, run, self.columns)

    def diagnose(self, run: SinkRun) -> Iterator[Diagnosis]:
        from .writer import diagnose_folder

        with self._store() as store:
            store.sizes(STATE_FOLDER)
            if bucket_and_prefix(self.place):
                yield Diagnosis("ok", f"{self.place} can be listed; writing to S3 is not tried")
            else:
                check_writable(self.place)
                check_writable(os.path.join(self.place, STATE_FOLDER))
                yield Diagnosis("ok", f"{self.place} can be written")
            yield from diagnose_folder(as_published(store), run, self.columns)

    def describe_target(self, run: SinkRun, own_ids: Collection[str]) -> TargetFacts:
        """Report who has written the folder. Each file names its sink, so those of others can stay."""
        with self._store() as store:
            files = as_published(store)
            return TargetFacts(
                is_local=not bucket_and_prefix(self.place),
                has_own_offsets=any(has_commits(files, sink_id) for sink_id in own_ids),
                has_other_rows=has_other_files(files, own_ids),
                keeps_other_rows=True,
                may_repeat_rows=has_other_files(files, own_ids, of_sinks=True),
            )

    @contextmanager
    def stage_output(
        self, run: SinkRun, replaced_ids: Collection[str] | None, shared: dict[Any, Any]
    ) -> Iterator[StagedOutput]:
        """Stage output for the folder.

        The sinks of one folder share a staged output, or each would delete what the other has published.
        """
        from .writer import clear_folder

        is_local = not bucket_and_prefix(self.place)
        place = os.path.realpath(self.place) if is_local else self.place.rstrip("/")
        key = "parquet", place, self.s3.get("endpoint_url")
        with self._store() as store:
            own = StagedFolder(store, run.id)
            files = shared.setdefault(key, own)
            try:
                if files is own:
                    files.begin()
                if replaced_ids is not None:
                    clear_folder(files, replaced_ids)
                yield _StagedParquetOutput(files, self.columns)
            finally:
                shared.pop(key, None)
                with suppress(ObjectStoreError):  # The next run cleans up.
                    files.close()

    @contextmanager
    def _store(self) -> Iterator[ObjectStore]:
        scratch = f"{STATE_FOLDER}/temporary"
        with _translated():
            store = open_store(
                self.place, self.s3, is_private=False, scratch=scratch, fails_fast=True
            )
            with closing(store):
                yield store


@dataclass(frozen=True, slots=True)
class _StagedParquetOutput:
    """One sink's `StagedOutput`: its staged files, hidden until they are published.

    Publishing it publishes the staged output of the whole folder.
    """

    files: StagedFolder
    columns: ColumnOptions

    @contextmanager
    def open(self, run: SinkRun) -> Iterator[SinkWriter]:
        from .writer import ParquetWriter

        with _translated():
            yield ParquetWriter(self.files, run, self.columns)

    def publish(self) -> None:
        with _translated(passing=StagedOutputLostError):
            self.files.publish()


@contextmanager
def _translated(passing: Callable[[str], Exception] = ConnectionError) -> Iterator[None]:
    """Turn the store's errors into ours. `passing` makes the error for a temporary failure."""
    try:
        yield
    except ObjectStoreError as error:
        if error.is_lasting:
            raise ConnectorError(str(error), hint=error.hint) from None
        raise passing(str(error)) from None
