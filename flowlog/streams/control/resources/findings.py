"""What a check finds when it compares new code with an app's stored state. See `change_plan`.

A table is *stale* if its rows may differ from those that a fresh run of the current code would give.
"""

from __future__ import annotations

from dataclasses import dataclass

from flowlog.errors import FlowlogError
from flowlog.streams.errors import StateError


@dataclass(frozen=True, slots=True)
class ChangeFinding:
    """One result of a check: a reason why the app's results would differ from those of a fresh start.

    subject: the name of the store or sink; "" for the whole app.
    code: of the error with which a worker refuses to start; "" if the worker only warns.
    hint, command: its own remedy.
    recomputes: recomputing the subject is a remedy. The planner adds how, after the cheaper `hint`.
    stale_because: why the subject is stale once a worker has started; see `stale_tables`.
    is_remembered: the subject was stale before this code.
    """

    subject: str
    message: str
    code: str = ""
    hint: str = ""
    command: str = ""
    recomputes: bool = False
    error_class: type[FlowlogError] = StateError
    stale_because: str = ""
    is_remembered: bool = False

    @classmethod
    def of(cls, error: FlowlogError, subject: str = "") -> ChangeFinding:
        """A refusal that has its remedy already."""
        return cls(
            subject, str(error), error.code, error.hint, error.try_command, error_class=type(error)
        )

    def error(self) -> FlowlogError:
        return self.error_class(
            self.message, code=self.code, hint=self.hint, try_command=self.command
        )


def turns_stale(store: str, message: str, reason: str, cheaper: str = "") -> ChangeFinding:
    """A warning that lasts until the store is computed again, or the user accepts its rows."""
    return ChangeFinding(store, message, hint=cheaper, recomputes=True, stale_because=reason)


def needs_recompute(store: str, message: str, code: str = "", cheaper: str = "") -> ChangeFinding:
    """A store that is only right if it is computed again, or after the cheaper remedy."""
    return ChangeFinding(store, message, code, cheaper, recomputes=True)
