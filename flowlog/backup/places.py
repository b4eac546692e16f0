"""Chooses the `Store` for what a user names as the target."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from flowlog.base.extras import require
from flowlog.errors import ConfigError

from .folder import Folder
from .store import Store

_S3_URL: Final = re.compile(r"s3://(?P<bucket>[A-Za-z0-9._-]+)(/(?P<prefix>.*))?")


def open_store(place: str, s3: Mapping[str, str] | None = None) -> Store:
    """The store for a folder or `s3://bucket/prefix`. `s3` has arguments for boto3's client."""
    if place and not re.match(r"\w+:/", place):
        return Folder(place)
    if (url := _S3_URL.fullmatch(place)) is None:
        raise ConfigError(  # It may hold a password.
            "the target is neither a folder nor s3://bucket/prefix",
            hint="AWS_ENDPOINT_URL names a server other than Amazon's",
        )
    require("boto3", extra="s3", needed_by="a backup on S3")
    from .bucket import Bucket

    return Bucket(url["bucket"], (url["prefix"] or "").strip("/"), s3 or {})
