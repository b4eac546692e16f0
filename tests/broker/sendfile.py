"""Skips tests where the broker would not use `sendfile`."""

from __future__ import annotations

import os
import tempfile

import pytest


def _has_extended_attributes() -> bool:
    with tempfile.NamedTemporaryFile() as file:
        try:
            os.setxattr(file.name, "user.test", b"")
        except AttributeError, OSError:
            return False
    return True


needs_sendfile = pytest.mark.skipif(
    not _has_extended_attributes(), reason="needs Linux and extended attributes"
)
