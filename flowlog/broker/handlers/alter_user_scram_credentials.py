"""AlterUserScramCredentials (API key 51): set and remove users' passwords.

Version 0. The client sends a salted password. Each user fails or succeeds alone, and may appear only
once in a request. Open connections stay logged in.
Source: AlterUserScramCredentialsRequest.json and ScramControlManager in apache/kafka; KIP-554.
"""

from __future__ import annotations

from collections import Counter
from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.broker.controller.image import MetadataImage
from flowlog.broker.controller.records import MetadataRecord, RemoveUserScramCredentialRecord
from flowlog.broker.handlers.common.context import RequestContext
from flowlog.broker.security.scram_users import credential
from flowlog.errors import KafkaError
from flowlog.security.scram import ITERATIONS_MAX, ITERATIONS_MIN, SCRAMS_BY_NUMBER, Scram
from flowlog.wire import messages

API_KEY: Final = 51
VERSIONS: Final = (0, 0)
FIELD_BYTES_MAX: Final = 1024
"""The limit on the size of a name or a salt: every broker keeps them in memory."""


async def handle(request: Any, context: RequestContext) -> Any:
    m = messages.alter_user_scram_credentials
    times = Counter(row.name for row in (*request.deletions, *request.upsertions))
    errors: dict[str, KafkaError] = {}

    def decide(image: MetadataImage) -> list[MetadataRecord]:
        records = []
        for rows, change in ((request.deletions, _removal), (request.upsertions, _upsertion)):
            for row in rows:
                try:
                    records.append(change(row, _checked_mechanism(row, times[row.name]), image))
                except KafkaError as error:
                    errors[row.name] = error
        return records

    try:
        await context.services.controller.change_for_client(decide)
    except KafkaError as error:
        errors = dict.fromkeys(times, error) | errors
    results = [m.AlterUserScramCredentialsResult(user=user) for user in times]
    for row in results:
        if found := errors.get(row.user):
            row.error_code = found.error_code
            row.error_message = found.message
    return m.AlterUserScramCredentialsResponse(results=tuple(results))


def _checked_mechanism(row: Any, times: int) -> Scram:
    if times > 1:
        raise KafkaError(ErrorCode.duplicate_resource, "a request can change a user only once")
    if not 0 < len(row.name) <= FIELD_BYTES_MAX:
        raise _unacceptable(f"a user's name must have 1 to {FIELD_BYTES_MAX} characters")
    if row.mechanism not in SCRAMS_BY_NUMBER:
        raise KafkaError(ErrorCode.unsupported_sasl_mechanism, "unknown SCRAM mechanism")
    return SCRAMS_BY_NUMBER[row.mechanism]


def _removal(row: Any, scram: Scram, image: MetadataImage) -> MetadataRecord:
    if (row.name, scram.number) not in image.scram_credentials:
        message = f"user {row.name!r} has no credential for {scram.name}"
        raise KafkaError(ErrorCode.resource_not_found, message)
    return RemoveUserScramCredentialRecord(row.name, scram.number)


def _upsertion(row: Any, scram: Scram, _image: MetadataImage) -> MetadataRecord:
    if not ITERATIONS_MIN <= row.iterations <= ITERATIONS_MAX:
        raise _unacceptable(f"iterations must be from {ITERATIONS_MIN} to {ITERATIONS_MAX}")
    if not (0 < len(row.salt) <= FIELD_BYTES_MAX and row.salted_password):
        raise _unacceptable(
            f"a salted password and a salt of 1 to {FIELD_BYTES_MAX} bytes are needed"
        )
    salt = bytes(row.salt)
    salted = bytes(row.salted_password)
    return credential(row.name, scram, salt=salt, salted=salted, iterations=row.iterations)


def _unacceptable(message: str) -> KafkaError:
    return KafkaError(ErrorCode.unacceptable_credential, message)
