"""`UserAdmin`: a cluster's SCRAM users. Passwords are salted here, and never sent."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from flowlog.errors import FlowlogError
from flowlog.security.scram import ITERATIONS, SCRAMS, SCRAMS_BY_NUMBER, new_salt
from flowlog.wire import messages

from .cluster_admin import ALTERING, DESCRIBING, ClusterAdmin

VERSIONS: Final = (0, 0)


class UserAdmin(ClusterAdmin):
    """An admin client that lists SCRAM users, and sets and removes their passwords.

    Kafka takes one change of a user in a request, so each request is about one mechanism.
    """

    def users(self) -> dict[str, dict[str, int]]:
        """By user and mechanism, the count of iterations."""
        request = messages.describe_user_scram_credentials.DescribeUserScramCredentialsRequest(
            users=None
        )
        response = self._ask(request, VERSIONS, "list the users", DESCRIBING)
        return {
            row.user: {
                SCRAMS_BY_NUMBER[info.mechanism].name: info.iterations
                for info in row.credential_infos
                if info.mechanism in SCRAMS_BY_NUMBER
            }
            for row in response.results
        }

    def credentials(self, user: str) -> dict[str, int]:
        """By mechanism, the user's count of iterations. Raises USER_NOT_FOUND."""
        if found := self.users().get(user):
            return found
        raise FlowlogError(
            f"no user {user!r}", code="USER_NOT_FOUND", try_command="flowlog users list"
        )

    def new_credentials(
        self, user: str, mechanisms: Sequence[str] = (), iterations: int = ITERATIONS
    ) -> dict[str, int]:
        """The credentials to add, by default for every mechanism. Raises USER_EXISTS."""
        wanted = dict.fromkeys(mechanisms or SCRAMS, iterations)
        if self.users().get(user, {}).keys() & wanted.keys():
            raise FlowlogError(
                f"user {user!r} already exists",
                code="USER_EXISTS",
                hint="`flowlog users password` changes the password",
            )
        return wanted

    def set_passwords(self, user: str, password: str, credentials: Mapping[str, int]) -> None:
        for mechanism, iterations in credentials.items():
            self.set_password(user, password, mechanism=mechanism, iterations=iterations)

    def remove_all(self, user: str, mechanisms: Iterable[str]) -> None:
        for mechanism in mechanisms:
            self.remove(user, mechanism=mechanism)

    def set_password(self, user: str, password: str, *, mechanism: str, iterations: int) -> None:
        """Create or replace a credential."""
        scram = SCRAMS[mechanism]
        salt = new_salt()
        row = messages.alter_user_scram_credentials.ScramCredentialUpsertion(
            name=user,
            mechanism=scram.number,
            iterations=iterations,
            salt=salt,
            salted_password=scram.salted_password(password, salt, iterations),
        )
        self._alter(f"set the {mechanism} password of {user!r}", upsertions=(row,))

    def remove(self, user: str, *, mechanism: str) -> None:
        m = messages.alter_user_scram_credentials
        row = m.ScramCredentialDeletion(name=user, mechanism=SCRAMS[mechanism].number)
        self._alter(f"remove the {mechanism} password of {user!r}", deletions=(row,))

    def _alter(self, action: str, **rows: Any) -> None:
        request = messages.alter_user_scram_credentials.AlterUserScramCredentialsRequest(**rows)
        self._ask(request, VERSIONS, action, ALTERING)
