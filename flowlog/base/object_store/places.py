"""Opens the `ObjectStore` for a *place* that a user gives: a folder or `s3://bucket/prefix`."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from flowlog.base.extras import require
from flowlog.errors import ConfigError

from . import ObjectStore
from .folder import FolderStore

_S3_URL: Final = re.compile(r"s3://(?P<bucket>[\w.-]+)(?:/(?P<prefix>.*))?", re.ASCII)


def bucket_and_prefix(place: str) -> tuple[str, str] | None:
    """The parts of `s3://bucket/prefix`, or None for a folder. Raises ConfigError."""
    if place and not re.match(r"\w+:/", place):  # `Path` turns two slashes into one.
        return None
    if (url := _S3_URL.fullmatch(place)) is None:
        raise ConfigError(  # The place may hold a password.
            "the path is neither a folder nor s3://bucket/prefix",
            hint="give such a URL as text; AWS_ENDPOINT_URL names a server other than Amazon's",
        )
    require("boto3", extra="s3", needed_by="a path on S3")
    return url["bucket"], (url["prefix"] or "").strip("/")


def open_store(
    place: str,
    s3: Mapping[str, str] | None = None,
    *,
    is_private: bool = True,
    scratch: str = "temporary",
    fails_fast: bool = False,
) -> ObjectStore:
    """The store for a folder or `s3://bucket/prefix`. Opening it writes nothing.

    Args:
        s3: arguments for boto3's client.
        is_private: in a folder, only the owner can read what is written.
        scratch: in a folder, where `create` keeps unfinished files.
        fails_fast: on S3, give up early because the caller retries.
    """
    if parts := bucket_and_prefix(place):
        from .bucket import BucketStore

        return BucketStore(*parts, s3 or {}, fails_fast=fails_fast)
    return FolderStore(place, is_private=is_private, scratch=scratch)
