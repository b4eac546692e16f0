"""The errors of the schema registry's client and server, with Confluent's error codes."""

from __future__ import annotations

from enum import IntEnum

from flowlog.errors import FlowlogError


class RegistryError(FlowlogError):
    """The error raised when the schema registry is away, is not set up, or refuses.

    No record is to blame: `on_error` never applies.
    """

    def __init__(self, message: str, *, code: str = "REGISTRY_REFUSED", hint: str = "") -> None:
        super().__init__(message, code=code, hint=hint)

    @property
    def may_pass(self) -> bool:
        """Whether a later attempt may succeed."""
        return self.code == "REGISTRY_UNAVAILABLE"


class Refusal(IntEnum):
    """The reasons why a registry refuses a request, numbered as `error_code` in Confluent's API.

    The first three digits are the HTTP status.
    """

    BAD_REQUEST = 400
    INCOMPATIBLE = 409
    TOO_LARGE = 413
    DENIED = 40301
    SUBJECT_NOT_FOUND = 40401
    VERSION_NOT_FOUND = 40402
    SCHEMA_NOT_FOUND = 40403
    SUBJECT_SOFT_DELETED = 40404
    SUBJECT_NOT_SOFT_DELETED = 40405
    VERSION_SOFT_DELETED = 40406
    VERSION_NOT_SOFT_DELETED = 40407
    NO_SUBJECT_LEVEL = 40408
    NO_SUBJECT_MODE = 40409
    INVALID_SCHEMA = 42201
    INVALID_VERSION = 42202
    INVALID_LEVEL = 42203
    INVALID_MODE = 42204
    NOT_PERMITTED = 42205
    REFERENCE_EXISTS = 42206
    INVALID_SUBJECT = 42208
    STORE_FAILED = 50001
    NOT_INSTALLED = 501


class RefusedError(RegistryError):
    """An error in the registry's own words: the server raises it, and the client receives it."""

    def __init__(self, number: int, message: str, *, hint: str = "") -> None:
        super().__init__(message, hint=hint)
        self.number = number


class InvalidSchemaError(ValueError):
    """The error raised when a text is not a valid schema of its type."""
