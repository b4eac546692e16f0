"""A registry of the cluster connections (`app.connect`) that each app has open in this process.

They are not attributes of the app, which `app.start` pickles.
"""

from __future__ import annotations

import threading
import weakref
from contextvars import ContextVar
from typing import TYPE_CHECKING, Final

from flowlog.errors import FlowlogError

if TYPE_CHECKING:
    from flowlog.streams.runnable import RunnableApp

    from .connection import Connection

_lock: Final = threading.Lock()
_open: Final[dict[RunnableApp, tuple[Connection, ...]]] = {}
_around: Final[ContextVar[tuple[tuple[int, weakref.ref[Connection]], ...]]] = ContextVar(
    "flowlog connections", default=()
)
"""The tasks and connections of the `async with` blocks around the caller, the best one first."""


def attach(app: RunnableApp, connection: Connection) -> None:
    """Make the connection available to the app's topics and tables."""
    with _lock:
        others = _open.get(app, ())
        _open[app] = (connection, *others) if connection.is_test else (*others, connection)


def detach(app: RunnableApp, connection: Connection) -> None:
    """Undo `attach`."""
    with _lock:
        _open[app] = tuple(other for other in _open.get(app, ()) if other is not connection)
        if not _open[app]:
            del _open[app]


def use_in_task(task_id: int, connection: Connection) -> None:
    """Give the calls of the current task, and of those that it starts, its outermost connection.

    The block of another task may end first.
    """
    known = [block for block in _around.get() if (outer := block[1]()) and not outer.closed.done()]
    own = [block for block in known if block[0] == task_id]
    inherited = [block for block in known if block[0] != task_id]
    _around.set((*own, (task_id, weakref.ref(connection)), *inherited))


def find_connection(app: RunnableApp) -> Connection | None:
    """The connection that a call uses.

    That is a test's, or else that of a block around the caller, or else the oldest of this process.
    """
    usable = [connection for connection in _open.get(app, ()) if not connection.is_inherited]
    if len(usable) > 1 and not usable[0].is_test:
        for _, reference in _around.get():
            if (connection := reference()) in usable:
                return connection
    return usable[0] if usable else None


def connection_of(app: RunnableApp) -> Connection:
    """Like `find_connection`.

    Raises:
        FlowlogError: NOT_CONNECTED; or WORKER_FAILED, the worker of `app.running` has ended.
    """
    connection = find_connection(app)
    if connection is None:
        raise not_connected_error(app.name)
    connection.check_open()
    return connection


def not_connected_error(app: str, reason: str = "is not connected") -> FlowlogError:
    """The error for a call outside of the `with` block."""
    return FlowlogError(
        f"{app} {reason}",
        code="NOT_CONNECTED",
        hint="make the call inside the block of app.connect(), app.running() or app.test(), or"
        " pass lifespan=app.lifespan to the web framework",
    )
