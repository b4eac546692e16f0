"""A real ext4 file system in an image file, whose power can be cut. It needs Linux and root."""

import fcntl
import os
import struct
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

SIZE_BYTES = 2 << 30  # The image is sparse.
EXT4_IOC_SHUTDOWN = 0x8004587D
NO_LOG_FLUSH = 2
"""Neither the data nor the journal is written any more."""


class ImageDisk:
    """The file system of `image`, mounted at `path`."""

    def __init__(self, image: Path, path: Path) -> None:
        self.path = path
        self._image = image

    def mount(self) -> None:
        subprocess.run(["mount", "-o", "loop", self._image, self.path], check=True)

    def cut_power(self) -> None:
        """Lose all that is not on the disk. Every later call on its files fails."""
        descriptor = os.open(self.path, os.O_RDONLY)
        try:
            is_mounted = os.fstat(descriptor).st_dev != self._image.stat().st_dev
            assert is_mounted, "the cut would hit the machine's own file system"
            fcntl.ioctl(descriptor, EXT4_IOC_SHUTDOWN, struct.pack("I", NO_LOG_FLUSH))
        finally:
            os.close(descriptor)

    def restore_power(self) -> None:
        """Mount it again, which replays the journal. No process may have a file open."""
        subprocess.run(["umount", self.path], check=True)
        self.mount()


@contextmanager
def image_disk(folder: Path) -> Iterator[ImageDisk]:
    """A new disk in the folder. Skips the test where none can be mounted."""
    image = folder / "disk.img"
    disk = ImageDisk(image, folder / "disk")
    disk.path.mkdir()
    with image.open("wb") as file:
        file.truncate(SIZE_BYTES)
    try:
        subprocess.run(["mkfs.ext4", "-q", "-F", image], check=True)
        disk.mount()
    except (FileNotFoundError, subprocess.CalledProcessError) as error:
        pytest.skip(f"an ext4 image cannot be mounted: {error}")
    try:
        yield disk
    finally:
        subprocess.run(["umount", "--lazy", disk.path], check=True)
        image.unlink()
