"""Records up to which time an app may have skipped failing records without noting them.

Releases before 0.2.0 kept no such notes, so a rebuild cannot tell which of their records fail anew.
"""

from __future__ import annotations

from .stored_app import StoredApp


def run(app: StoredApp) -> None:
    """The definitions of these releases name no outputs. The next one has the time of the upgrade."""
    now_ms = app.admin.clock.now_ms()
    until_ms = 0
    is_unnoted = False
    for timestamp_ms, entry in app.log_entries():
        if "unnoted_until_ms" in entry:
            return
        if any("outputs" not in store for store in entry.get("stores", {}).values()):
            until_ms = now_ms
            is_unnoted = True
        elif is_unnoted:
            until_ms = timestamp_ms
            is_unnoted = False
    if until_ms:
        app.append_definition({"unnoted_until_ms": until_ms})
