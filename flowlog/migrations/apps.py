"""Runs the steps that convert an app's topics and commits. The app must have no workers."""

from __future__ import annotations

from typing import Final

from . import (
    app_01_commits_without_transactions,
    app_02_inline_definitions,
    app_03_counted_hops,
    app_04_unnoted_failures,
)
from .stored_app import StoredApp

STEPS: Final = (
    app_01_commits_without_transactions.run,
    app_02_inline_definitions.run,
    app_03_counted_hops.run,
    app_04_unnoted_failures.run,
)


def migrate_app(app: StoredApp) -> None:
    """Run each step. Afterwards, `commits.migrate_commit` alone can convert the app's commits.

    Raises:
        ClientError: the cluster refuses or is away, or another worker was quicker.
        FlowlogError: UPGRADE_BLOCKED.
    """
    for step in STEPS:
        step(app)
