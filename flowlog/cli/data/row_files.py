"""Writes the files of `export` and `sql`, each of which appears whole or not at all."""

from __future__ import annotations

import gzip
import io
import sys
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import IO, Any, Final

from flowlog.base.durable_files import replacing

ROW_GROUP_BYTES: Final = 32 << 20


@contextmanager
def output_file(path: Path | None) -> Iterator[IO[bytes]]:
    """Open the file to write, or standard output for None. A .gz file is compressed."""
    if path is None:
        yield sys.stdout.buffer
        sys.stdout.buffer.flush()
        return
    with ExitStack() as stack:
        is_device = path.exists() and not path.is_file()
        file: Any = stack.enter_context(path.open("wb") if is_device else replacing(path.resolve()))
        if path.suffix.lower() == ".gz":
            packed: Any = stack.enter_context(gzip.GzipFile("", "wb", 6, file))
            file = stack.enter_context(io.BufferedWriter(packed))
        yield file


def is_rewritable(path: Path | None) -> bool:
    """Whether its `output_file` can be truncated and written again."""
    return (
        path is not None and path.suffix.lower() != ".gz" and (path.is_file() or not path.exists())
    )


def write_parquet(file: IO[bytes], schema: Any, batches: Iterable[Any]) -> int:
    """Write Arrow batches as Parquet, and return the number of rows. It needs pyarrow."""
    import pyarrow.parquet

    group = []
    size_bytes = 0
    count = 0
    schema = pyarrow.schema(field.remove_metadata() for field in schema)
    with pyarrow.parquet.ParquetWriter(file, schema, compression="zstd") as writer:
        for batch in batches:
            group.append(batch)
            count += len(batch)
            if (size_bytes := size_bytes + batch.nbytes) > ROW_GROUP_BYTES:
                writer.write_table(pyarrow.Table.from_batches(group))
                group = []
                size_bytes = 0
        if group:
            writer.write_table(pyarrow.Table.from_batches(group))
    return count
