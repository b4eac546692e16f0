"""Recognizes secret settings, and reads secrets from files."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

from flowlog.base.text_files import read_text, user_path
from flowlog.errors import ConfigError, FlowlogError

HIDDEN: Final = "[hidden]"
SECRET_MAX_BYTES: Final = 2**20
_SECRET_NAME: Final = re.compile(
    r"(password|passphrase|secret|jaas\.config|key\.pem|keystore\.key|oauthbearer\.config|ssl_key"
    r"|user\.info|\.token)$"
)


def is_secret(name: str) -> bool:
    """Whether a client property or a broker setting holds a secret."""
    return _SECRET_NAME.search(name) is not None


def without_secrets(values: Mapping[str, Any]) -> dict[str, Any]:
    """A copy that is safe to show. A callback is hidden too: its repr may show its arguments."""
    return {
        name: HIDDEN if is_secret(name) or callable(value) else value
        for name, value in values.items()
    }


def read_secret(name: str, path: str) -> str:
    """The text of the file that the setting `name` names, without its final line breaks.

    Raises:
        ConfigError: it cannot be read, or is empty.
    """
    try:
        text = read_text(user_path(path).absolute(), max_bytes=SECRET_MAX_BYTES).rstrip("\n")
    except OSError as error:
        raise ConfigError(f"{name}: cannot read {path}: {error.strerror}") from None
    except FlowlogError:  # Its message may quote the file.
        raise ConfigError(f"{name}: {path} is not a short text in UTF-8") from None
    if not text.strip():
        raise ConfigError(f"{name}: {path} is empty")
    return text
