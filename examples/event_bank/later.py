"""The bank, with a projection that is added after it has run.

Stop the bank's worker, and start this one. `withdrawals` first reads all earlier events.

flowlog dev examples.event_bank.later:app
"""

from examples.event_bank.app import Event, Withdrawn, accounts, app

__all__ = ["app", "withdrawals"]


@app.table(accounts.events, backfill=True)
def withdrawals(count: int, event: Event) -> int:
    """How often money was withdrawn from each account, since its first day."""
    return count + isinstance(event, Withdrawn)
