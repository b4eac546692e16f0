"""Tokens for OAUTHBEARER: from a file, a command, or the user's `oauth_cb`."""

from __future__ import annotations

import base64
import json
import logging
import shlex
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final

from flowlog.base.processes import run_program
from flowlog.config.secrets import read_secret
from flowlog.errors import FlowlogError

from .errors import AUTH_FAILED, ClientError

log: Final = logging.getLogger("flowlog.client")

TOKEN_FILE: Final = "sasl.oauthbearer.token.file"
TOKEN_COMMAND: Final = "sasl.oauthbearer.token.command"
COMMAND_TIMEOUT_S: Final = 30.0
OPAQUE_LIFETIME_S: Final = 300.0
"""How long a token is used if it is not a JWT that says when it expires."""

Callback = Callable[[str | None], tuple[Any, ...]]
"""confluent-kafka's `oauth_cb`. It returns the token and its expiry, in seconds since 1970."""


@dataclass(frozen=True, slots=True)
class TokenFile:
    """A callback that reads a file, which another program may replace at any time."""

    path: str

    def __call__(self, _config: str | None = None) -> tuple[str, float]:
        return _with_expiry(read_secret(TOKEN_FILE, self.path))


@dataclass(frozen=True, slots=True)
class FixedToken:
    """A callback for one token, which is never renewed."""

    token: str = field(repr=False)

    def __call__(self, _config: str | None = None) -> tuple[str, float]:
        return _with_expiry(self.token)


@dataclass(slots=True)
class TokenCommand:
    """A callback that runs a command, without a shell. All clients of a process share its token."""

    command: str = field(repr=False)
    folder: str | None = None
    _token: tuple[str, float] = field(default=("", 0.0), repr=False)
    _renew_s: float = 0.0

    def __call__(self, _config: str | None = None) -> tuple[str, float]:
        if (now_s := time.time()) >= self._renew_s:
            self._token = _with_expiry(self._run())
            self._renew_s = (now_s + self._token[1]) / 2  # librdkafka asks again after 80 %.
        return self._token

    def _run(self) -> str:
        """Errors name only the program: its arguments and its output may be secret."""
        try:
            program, *arguments = shlex.split(self.command)
        except ValueError:
            raise _no_token(f"{TOKEN_COMMAND} is empty, or has an unclosed quote") from None
        try:
            done = run_program(
                [program, *arguments], folder=self.folder, timeout_s=COMMAND_TIMEOUT_S
            )
        except TimeoutError:
            raise _no_token(f"{program} did not end in {COMMAND_TIMEOUT_S:g} s") from None
        except OSError as error:
            raise _no_token(f"{program}: {error.strerror}") from None
        if done.returncode != 0:
            raise _no_token(f"{program} ended with exit code {done.returncode}")
        return done.stdout.decode(errors="replace")


class KeptToken:
    """A cache that keeps a callback's token for half its lifetime, or until a broker refuses it."""

    def __init__(self, callback: Callback, config: str | None) -> None:
        self._callback = callback
        self._config = config
        self._token: tuple[Any, ...] = ()
        self._renew_s = 0.0
        self._lock = threading.Lock()

    def get(self, _config: str | None = None) -> tuple[Any, ...]:
        """The token and its expiry. Raises AUTH_FAILED."""
        with self._lock:
            if (now_s := time.time()) >= self._renew_s:
                self._token = _checked(self._callback, self._config)
                self._renew_s = (now_s + self._token[1]) / 2
            return self._token

    def forget(self) -> None:
        self._renew_s = 0.0


def with_first_token(callback: Callback, config: str | None) -> Callback:
    """Call it now, and return the callback for one new client.

    confluent-kafka calls it in a thread of its own and drops its exceptions. A client without a
    token would wait for ten seconds, and then fail without the reason.

    Raises:
        ClientError: AUTH_FAILED.
    """
    first = [_checked(callback, config)]

    def next_token(config: str | None) -> tuple[Any, ...]:
        try:
            return first.pop() if first else _checked(callback, config)
        except ClientError as error:
            log.error("%s", error)
            raise

    return next_token


def _checked(callback: Callback, config: str | None) -> tuple[Any, ...]:
    try:
        result = callback(config)
    except ClientError:
        raise
    except FlowlogError as error:
        raise _no_token(str(error)) from None
    except Exception as error:
        raise _no_token(f"oauth_cb raised {type(error).__name__}: {error}") from error
    match result:
        case tuple((str(), int() | float() as expiry_s, *_)):
            if expiry_s <= time.time():
                raise _no_token(f"the token expired {time.time() - expiry_s:.0f} s ago")
            return result
    raise _no_token("oauth_cb must return the token and its expiry, in seconds since 1970")


def _with_expiry(text: str) -> tuple[str, float]:
    token = text.strip()
    if len(token.split()) != 1:
        raise _no_token("a token is one word, with nothing before or after it")
    try:
        return token, float(claims_of(token)["exp"])
    except LookupError, ValueError, TypeError, OverflowError:
        return token, time.time() + OPAQUE_LIFETIME_S


def claims_of(token: str) -> dict[str, Any]:
    """What a JWT says, unverified; nothing for another kind of token."""
    try:
        return dict(json.loads(base64.urlsafe_b64decode(token.split(".")[1] + "==")))
    except LookupError, ValueError, TypeError, RecursionError:
        return {}


def _no_token(reason: str) -> ClientError:
    return ClientError(
        f"cannot get a token: {reason}",
        code=AUTH_FAILED,
        hint=f"check oauth_cb, {TOKEN_FILE} or {TOKEN_COMMAND}",
    )
