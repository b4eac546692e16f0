"""Reads and changes the ACLs of any Kafka cluster."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from kio.schema.errors import ErrorCode

from flowlog.acls import Acl, AclFilter
from flowlog.wire import messages

from .admin.cluster_admin import ClusterAdmin
from .errors import ClientError, refusal
from .permissions import Permission

VERSIONS: Final = (1, 3)
BROKER: Final = 4
AT_ONCE: Final = 1000
SUPER_USERS = "super.users"
ALLOW_EVERYONE = "allow.everyone.if.no.acl.found"


class AuthorizerSettings(NamedTuple):
    """A broker's settings that decide besides the ACLs; None where it does not tell."""

    super_users: frozenset[str] | None = None
    allows_if_no_entries: bool | None = None


class AclAdmin(ClusterAdmin):
    """An admin client that lists, adds and removes ACLs. All calls raise `ClientError`."""

    def acls(self) -> list[Acl]:
        """Every entry, sorted by resource."""
        request = messages.describe_acls.DescribeAclsRequest(**_filter_fields(AclFilter()))
        response = self._send(request)
        _check(response, "list the ACLs", needs="Describe")
        return sorted(
            Acl(
                resource.resource_type,
                resource.resource_name,
                resource.pattern_type,
                row.principal,
                row.host,
                row.operation,
                row.permission_type,
            )
            for resource in response.resources
            for row in resource.acls
        )

    def add(self, acls: Sequence[Acl]) -> None:
        """Adding an entry that exists changes nothing."""
        m = messages.create_acls
        rows = [acl._asdict() for acl in acls]
        for row in rows:
            row["resource_pattern_type"] = row.pop("pattern_type")
        request = m.CreateAclsRequest(creations=[m.AclCreation(**row) for row in rows])
        results = self._send(request).results
        for acl, result in zip(acls, results, strict=True):
            _check(result, f"add the ACL '{acl}'", needs="Alter")

    def remove(self, acls: Sequence[Acl]) -> None:
        """Remove exactly these entries."""
        m = messages.delete_acls
        for start in range(0, len(acls), AT_ONCE):
            part = acls[start : start + AT_ONCE]
            filters = [m.DeleteAclsFilter(**_filter_fields(AclFilter(*acl))) for acl in part]
            response = self._send(m.DeleteAclsRequest(filters=filters))
            for acl, result in zip(part, response.filter_results, strict=True):
                for outcome in result, *result.matching_acls:
                    _check(outcome, f"remove the ACL '{acl}'", needs="Alter")

    def _send(self, request: Any) -> Any:
        """The caller checks the rows: an error should name its ACL."""
        of_rows = set(ErrorCode) - {ErrorCode.not_controller}
        return self._ask(request, VERSIONS, "change the ACLs", tolerated=of_rows)

    def authorizer_settings(self) -> AuthorizerSettings:
        """The authorizer's settings on one broker.

        Apache Kafka hides them, and flowlog asks for DescribeConfigs.
        """
        broker = self._wire.metadata(()).brokers[0]
        m = messages.describe_configs
        resource = m.DescribeConfigsResource(
            resource_type=BROKER,
            resource_name=str(broker.node_id),
            configuration_keys=(SUPER_USERS, ALLOW_EVERYONE),
        )
        request = m.DescribeConfigsRequest(resources=(resource,))
        response = self._wire.call(broker.node_id, request, (1, 4))
        values = {row.name: row.value for row in response.results[0].configs}
        users = values.get(SUPER_USERS)
        is_open = values.get(ALLOW_EVERYONE)
        return AuthorizerSettings(
            None if users is None else frozenset(map(str.strip, users.split(";"))),
            None if is_open is None else is_open.strip().lower() == "true",
        )


def _filter_fields(wanted: AclFilter) -> dict[str, Any]:
    return {
        name if name in ("operation", "permission_type") else f"{name}_filter": value
        for name, value in wanted._asdict().items()
    }


def _check(outcome: Any, action: str, *, needs: str) -> None:
    if outcome.error_code == ErrorCode.security_disabled:
        raise ClientError(
            f"cannot {action}: the cluster has no authorizer, so every client may do everything",
            code="NO_AUTHORIZER",
            hint="set authorizer.class.name and super.users on every broker",
        )
    if code := outcome.error_code:
        raise refusal(code, action, outcome.error_message, needs=[Permission(needs, "cluster")])
