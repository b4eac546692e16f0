"""`fl.io.parquet`: its arguments. The other modules are imported when the sink is opened."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from typing import Final

from flowlog.base.extras import require
from flowlog.errors import ConfigError
from flowlog.io.arrow_options import ColumnOptions, Decimals, sink_info
from flowlog.io.columns import KeyNames
from flowlog.streams.connectors.protocols import Sink, SinkInfo, SinkRun, SinkWriter
from flowlog.streams.durations import Duration

_S3_URL: Final = re.compile(r"s3://(?P<bucket>[\w.-]+)(?:/(?P<prefix>[^?]*))?", re.ASCII)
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
    place, bucket = os.fspath(path), None
    if not place:
        raise ConfigError("fl.io.parquet needs a path")
    if re.match(r"\w+:/", place):  # `Path` turns two slashes into one.
        if (url := _S3_URL.fullmatch(place)) is None:
            raise ConfigError(  # It may hold a password.
                "the path is neither a folder nor s3://bucket/prefix/",
                hint="give a URL as text, and an endpoint or credentials in s3=",
            )
        _check_s3(s3 or {})
        require("boto3", extra="s3", needed_by="fl.io.parquet on S3")
        bucket, folder = url["bucket"], (url["prefix"] or "").strip("/")
    elif s3 is not None:
        raise ConfigError("s3= is given, but the path does not begin with s3://")
    else:
        place = folder = os.path.abspath(os.path.expanduser(place))
    require("pyarrow", extra="parquet", needed_by="fl.io.parquet")
    info = sink_info("parquet", place, max_rows, max_age)
    columns = ColumnOptions(key, timestamp, dict(decimals or {}))
    return _ParquetSink(info, columns, bucket, folder, dict(s3 or {}))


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
    info: SinkInfo
    columns: ColumnOptions
    bucket: str | None
    folder: str
    s3: Mapping[str, str] = field(repr=False)

    @contextmanager
    def open(self, run: SinkRun) -> Iterator[SinkWriter]:
        from .folder import Folder
        from .writer import ParquetWriter

        if self.bucket is None:
            yield ParquetWriter(Folder(self.folder), run, self.columns)
            return
        from .bucket import Bucket

        with closing(Bucket(self.bucket, self.folder, self.s3)) as bucket:
            yield ParquetWriter(bucket, run, self.columns)
