"""ListTransactions (API key 66): the transactional ids that this broker coordinates (KIP-664).

Versions 0-2. Filters by state and producer id, v1 by duration (KIP-994), v2 by a transactional id
pattern (KIP-1152). Patterns are matched as in RE2, so that a client cannot stall the broker.
Source: ListTransactionsRequest.json and `TransactionStateManager.listTransactionStates` in
apache/kafka.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.broker.handlers.common.context import RequestContext
from flowlog.broker.regex import StepBudget, bounded_matcher
from flowlog.broker.transactions.requests import Filters, unknown_states
from flowlog.wire import messages

API_KEY: Final = 66
VERSIONS: Final = (0, 2)
MATCHING_STEPS_MAX: Final = 50_000_000  # of one request; about 40,000 ids


def handle(request: Any, context: RequestContext) -> Any:
    m = messages.list_transactions
    try:
        filters = Filters(
            states=frozenset(request.state_filters),
            producer_ids=frozenset(request.producer_id_filters),
            longer_than_ms=request.duration_filter if request.duration_filter >= 0 else None,
            matches=_pattern(request.transactional_id_pattern),
        )
        views = context.services.transactions.list_transactions(filters)
    except ValueError:  # The expression is invalid or too expensive.
        return m.ListTransactionsResponse(error_code=ErrorCode.invalid_regular_expression)
    return m.ListTransactionsResponse(
        unknown_state_filters=tuple(unknown_states(request.state_filters)),
        transaction_states=tuple(
            m.response.TransactionState(
                transactional_id=view.transactional_id,
                producer_id=view.transaction.producer_id,
                transaction_state=view.transaction.state.label,
            )
            for view in views
        ),
    )


def _pattern(text: str | None) -> Callable[[str], bool] | None:
    """A matcher for whole transactional ids; None if there is no filter."""
    return bounded_matcher(text, StepBudget(MATCHING_STEPS_MAX)) if text else None
