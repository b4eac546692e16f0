"""The order in which a reset deletes, which decides what an interrupted one leaves."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from flowlog.streams.runtime.admin import reset


def test_changelogs_are_deleted_once_all_else_is_gone(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without them a worker would start, and count the repartitioned records again."""
    plan = reset.ResetPlan("app", ("app-a-changelog", "app-a-repartition"), ("in",), {}, (), ())
    steps: list[str] = []
    monkeypatch.setattr(reset, "delete_group", lambda _, name: steps.append(name))
    monkeypatch.setattr(reset, "delete_topic", lambda _, name: steps.append(name))
    monkeypatch.setattr(reset, "_wait_until_gone", lambda *_: steps.append("wait"))
    reset.execute_reset(Mock(), plan)
    assert steps == ["app", "app-a-repartition", "wait", "app-a-changelog", "wait"]
