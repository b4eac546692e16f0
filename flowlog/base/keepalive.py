"""Has the kernel close a TCP connection whose other host has gone silent.

A live host's kernel answers even while its server is busy, so this does not limit a server's work.
It takes two mechanisms. Keepalive probes are sent only while the connection is idle. The *user
timeout* covers the rest: data that is not acknowledged, which Linux would resend for 15 minutes.

Source: tcp(7), and `net/ipv4/tcp_timer.c` in Linux. Other systems have no user timeout.
"""

from __future__ import annotations

import socket
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

IDLE_S: Final = 10
INTERVAL_S: Final = 5
PROBE_COUNT: Final = 3
CHECK_S: Final = 1.0

_TCP_RTO_MAX_MS: Final = 44
"""The longest pause between two probes of a full window: two minutes, unless set. Since Linux 6.15."""


def silence_s() -> int:
    """How long a host may be silent before its connection is closed."""
    return IDLE_S + INTERVAL_S * PROBE_COUNT


def socket_options(
    *, has_user_timeout: bool = True, after_s: int | None = None
) -> list[tuple[int, int, int]]:
    """The arguments for `setsockopt`, as far as this system has the options.

    `after_s`: in place of `silence_s`.

    The user timeout also ends a connection whose live peer reads nothing for so long. Where that
    may happen, leave it out, or see `allowing_slow_reader`.
    """
    after_s = after_s or silence_s()
    idle_option = "TCP_KEEPALIVE" if sys.platform == "darwin" else "TCP_KEEPIDLE"
    values = {
        idle_option: IDLE_S * after_s // silence_s(),
        "TCP_KEEPINTVL": INTERVAL_S * after_s // silence_s(),
        "TCP_KEEPCNT": PROBE_COUNT,
    }
    if has_user_timeout:
        values["TCP_USER_TIMEOUT"] = after_s * 1000
    return [(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)] + [
        (socket.IPPROTO_TCP, getattr(socket, name), value)
        for name, value in values.items()
        if hasattr(socket, name)
    ]


def close_when_silent(
    connection: socket.socket, *, has_user_timeout: bool = True, after_s: int | None = None
) -> None:
    """Set `socket_options`. A listening socket passes them on to the connections that it accepts."""
    for option in socket_options(has_user_timeout=has_user_timeout, after_s=after_s):
        with suppress(OSError):  # A sandbox may lack an option.
            connection.setsockopt(*option)


@contextmanager
def allowing_slow_reader(descriptor: int) -> Iterator[None]:
    """Let the other host leave data unread within the block, for as long as its kernel answers.

    Linux applies the user timeout to a full window too, even if every probe is answered. So a
    thread lifts the timeout while the host answers, and puts it back when the host does not.
    """
    with socket.socket(fileno=socket.dup(descriptor)) as connection:
        ended = threading.Event()
        watcher = threading.Thread(
            target=_watch, args=(connection, ended), name="flowlog-keepalive", daemon=True
        )
        with suppress(RuntimeError):  # Python starts no thread while it exits.
            watcher.start()
        try:
            yield
        finally:
            ended.set()
            if watcher.is_alive():
                watcher.join()


def _watch(connection: socket.socket, ended: threading.Event) -> None:
    if sys.platform != "linux" or ended.wait(CHECK_S):
        return
    with suppress(OSError):
        connection.setsockopt(socket.IPPROTO_TCP, _TCP_RTO_MAX_MS, INTERVAL_S * 1000)
    with suppress(OSError):  # It may be a Unix socket.
        option = socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT
        timeout_ms = connection.getsockopt(*option)
        while not ended.is_set():
            _, _, resent, probes = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 4)
            is_answering = not resent and probes < PROBE_COUNT
            connection.setsockopt(*option, 0 if is_answering else timeout_ms)
            ended.wait(CHECK_S)
        connection.setsockopt(*option, timeout_ms)
