"""Records that stay in their log file until a client takes them, a piece at a time.

A fetch of many bytes costs no memory this way, however slowly it is read.
"""

from __future__ import annotations

from collections.abc import Callable

from flowlog.broker.storage.files.file_system import File
from flowlog.broker.storage.segment.segment import LogSegment
from flowlog.errors import StorageError


class StoredRecords:
    """A reader of whole, verified batches in a segment; `len` says how many bytes were not read yet.

    Its file is kept open until `close`, so that they can be read whatever becomes of the segment.
    """

    __slots__ = (
        "_file",
        "_generation",
        "_on_error",
        "_position",
        "_segment",
        "_size_bytes",
        "is_zero_copy",
    )

    def __init__(
        self,
        segment: LogSegment,
        position: int,
        size_bytes: int,
        on_error: Callable[[OSError], Exception],
    ) -> None:
        """`on_error` turns a read's error into the one to raise. Raises OSError."""
        self._file: File | None = None
        self._file = segment.log.pin()
        self._segment = segment
        self._position = position
        self._size_bytes = size_bytes
        self._on_error = on_error
        self._generation = segment.checked.generation
        self.is_zero_copy = False
        """Whether to try `send` before each `read`."""

    def __len__(self) -> int:
        return self._size_bytes

    def __del__(self) -> None:
        self.close()  # A response that was not sent: its client left.

    @property
    def end_offset_bound(self) -> int:
        """An exclusive upper bound on these records' offsets; not necessarily tight."""
        return self._segment.offset_bound(self._position + self._size_bytes)

    def read(self, max_bytes: int) -> bytes:
        """The next bytes.

        Raises:
            StorageError: the file cannot be read, or it was cut and may hold other records now.
        """
        assert self._file is not None, "it is closed"
        size = min(max_bytes, self._size_bytes)
        try:
            data = self._file.pread(size, self._position)
        except OSError as error:
            raise self._on_error(error) from error
        if len(data) < size or self._segment.checked.generation != self._generation:
            raise StorageError(f"{self._segment.log.path} was truncated during the read")
        self._position += size
        self._size_bytes -= size
        return data

    def send(self, socket_fd: int, max_bytes: int) -> int:
        """Give a socket the next bytes without copying; return how many. After 0, use `read`."""
        assert self._file is not None, "it is closed"
        if self._segment.checked.generation != self._generation:
            return 0
        size = self._file.send(socket_fd, min(max_bytes, self._size_bytes), self._position)
        self._position += size
        self._size_bytes -= size
        return size

    def close(self) -> None:
        """Release the file. Idempotent."""
        if self._file is not None:
            self._file = None
            self._segment.log.unpin()
