"""`UserAdmin`: a cluster's SCRAM users. Passwords are salted here, and never sent."""

from __future__ import annotations

from typing import Any, Final

from flowlog.security.scram import SCRAMS, SCRAMS_BY_NUMBER, new_salt
from flowlog.wire import messages

from .cluster_admin import ALTERING, DESCRIBING, ClusterAdmin

VERSIONS: Final = (0, 0)


class UserAdmin(ClusterAdmin):
    """Kafka takes one change of a user in a request, so each call is about one mechanism."""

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

    def set_password(self, user: str, password: str, *, mechanism: str, iterations: int) -> None:
        """Create or replace a credential."""
        scram, salt = SCRAMS[mechanism], new_salt()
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
