"""Modules of the user's project that would add steps to the app, and that were not imported."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

Suspicion = Literal["always", "at the first start", "if they have run"]


@dataclass(frozen=True, slots=True)
class UnimportedSteps:
    """A module that adds steps to the app, according to its source.

    file: as it is shown to the user.
    names: of the steps, as far as the source shows them.
    is_missed: when the module counts as forgotten. Otherwise it is a leftover.
    """

    file: str
    names: tuple[str, ...]
    hint: str
    is_missed: Suspicion

    @property
    def message(self) -> str:
        more = f" and {len(self.names) - 3} more" if len(self.names) > 3 else ""
        steps = f": {', '.join(self.names[:3])}{more}" if self.names else ""
        return f"{self.file} is not imported, so the app runs WITHOUT its steps{steps}"
