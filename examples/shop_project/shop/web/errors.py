"""The middleware that turns errors into HTTP statuses. Any other exception gives 500."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

import flowlog as fl
import msgspec
from django.http import JsonResponse
from django.utils.deprecation import MiddlewareMixin

if TYPE_CHECKING:
    from django.http import HttpRequest

log = logging.getLogger(__name__)


class ErrorStatuses(MiddlewareMixin):
    def process_exception(self, request: HttpRequest, error: Exception) -> JsonResponse | None:
        match error:
            case msgspec.DecodeError():
                return problem(400, str(error))
            case fl.Reject():
                return problem(409, error.reason)
            case fl.OutcomeUnknown() | fl.NotHereError() | fl.ClientError():
                log.warning("%s: %s", request.path, error)
                # A command may have been carried out all the same.
                response = problem(503, "try again, with the same Idempotency-Key")
                response["Retry-After"] = "1"
                return response
            case _:
                return None


def problem(status: int, text: str) -> JsonResponse:
    return JsonResponse({"error": text}, status=status)
