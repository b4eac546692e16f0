"""Web console: serves the files of `static/` from memory, compressed."""

from __future__ import annotations

import gzip
from functools import cache
from hashlib import sha256
from pathlib import Path
from typing import Final

from starlette.requests import Request
from starlette.responses import Response

FOLDER: Final = Path(__file__).parent / "static"
_TYPES: Final = {
    ".css": "text/css",
    ".html": "text/html",
    ".js": "text/javascript",
    ".svg": "image/svg+xml",
    ".txt": "text/plain",
    ".woff2": "font/woff2",
}


@cache
def _files() -> dict[str, Path]:
    paths = (path for path in FOLDER.rglob("*") if path.suffix in _TYPES)
    return {path.relative_to(FOLDER).as_posix(): path for path in paths}


@cache
def _load(path: Path) -> tuple[bytes, bytes, str]:
    """The content, the same compressed, and its ETag."""
    content = path.read_bytes()
    return content, gzip.compress(content, 6), f'W/"{sha256(content).hexdigest()[:16]}"'


def serve(request: Request) -> Response:
    """The file that the route's `name` names, or else the page."""
    path = _files().get(request.path_params.get("name", "index.html"))
    if path is None:
        return Response("Not Found", 404, media_type="text/plain")
    content, compressed, tag = _load(path)
    headers = {"etag": tag, "cache-control": "no-cache", "vary": "accept-encoding"}
    if request.headers.get("if-none-match") == tag:
        return Response(None, 304, headers)
    if "gzip" in request.headers.get("accept-encoding", ""):
        content = compressed
        headers["content-encoding"] = "gzip"
    return Response(content, 200, headers, _TYPES[path.suffix])
