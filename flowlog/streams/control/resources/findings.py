"""What a check finds when it compares new code with an app's stored state. See `change_plan`."""

from __future__ import annotations

from dataclasses import dataclass

from flowlog.errors import FlowlogError
from flowlog.streams.errors import StateError


@dataclass(frozen=True, slots=True)
class ChangeFinding:
    """A reason why results would differ from those of a fresh start.

    subject: the name of the store or sink; "" for the whole app.
    code: of the error with which a worker refuses to start; "" if the worker only warns.
    hint, command: its own remedy.
    recomputes: recomputing the subject is a remedy. The planner adds how, after the cheaper `hint`.
    """

    subject: str
    message: str
    code: str = ""
    hint: str = ""
    command: str = ""
    recomputes: bool = False
    error_class: type[FlowlogError] = StateError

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


def needs_recompute(store: str, message: str, code: str = "", cheaper: str = "") -> ChangeFinding:
    """A store that is only right if it is computed again, or after the cheaper remedy."""
    return ChangeFinding(store, message, code, cheaper, recomputes=True)
