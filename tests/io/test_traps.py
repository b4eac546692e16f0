"""The test kit's trap goes off once for each time that it is set."""

from flowlog.testing.connectors.traps import Trap


def test_a_trap_after_a_write_waits_for_one_that_succeeds(monkeypatch):
    trap, freezes = Trap(), []
    monkeypatch.setattr(trap, "_freeze", lambda: freezes.append("frozen"))
    trap.arm("after", 0, 0.0)
    trap.begin(5)  # It fails, so it never ends.
    first, second = trap.begin(5), trap.begin(5)  # two chunks of one commit
    first()
    assert len(freezes) == 1
    trap.arm("after", 100, 0.0)
    second()
    trap.begin(100)()
    assert len(freezes) == 1
    trap.begin(1)()
    assert len(freezes) == 2
