"""Web console API: SCRAM users. A password arrives only in a request's body, and is in no answer or command."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing
from typing import Annotated, Any

from msgspec import Meta

from flowlog.client.admin.users import UserAdmin

from ..context import Context
from ..endpoints import Change, Count, Limit, Name, paged

Password = Annotated[str, Meta(min_length=1, max_length=1000)]


def list_users(
    context: Context, search: str = "", offset: Count = 0, limit: Limit = 50
) -> dict[str, Any]:
    """A page of users. `credentials`: by mechanism, the count of iterations."""
    with _admin(context) as admin:
        users = admin.users()
    names = sorted(name for name in users if search.casefold() in name.casefold())
    shown, page = paged(names, offset, limit)
    return {"users": [{"name": name, "credentials": users[name]} for name in shown], **page}


def add(context: Context, name: Name, password: Password) -> Change:
    with _admin(context) as admin:
        credentials = admin.new_credentials(name)

    def apply() -> str:
        _set_password(context, name, password, credentials)
        return f"Added the user {name}."

    summary = f"This adds the user {name}, who can log in with {' and '.join(credentials)}."
    return Change(summary, context.command("users add", name), apply)


def change_password(context: Context, name: Name, password: Password) -> Change:
    with _admin(context) as admin:
        credentials = admin.credentials(name)

    def apply() -> str:
        _set_password(context, name, password, credentials)
        return f"Changed the password of {name}."

    summary = f"This changes the password of {name}. The old password no longer logs in."
    return Change(summary + _warning(context, name), context.command("users password", name), apply)


def remove(context: Context, name: Name) -> Change:
    with _admin(context) as admin:
        credentials = admin.credentials(name)

    def apply() -> str:
        with _admin(context) as admin:
            admin.remove_all(name, credentials)
        return f"Removed the user {name}."

    summary = f"This removes the user {name}, who can no longer log in. The user's ACLs stay."
    return Change(summary + _warning(context, name), context.command("users remove", name), apply)


def _admin(context: Context) -> closing[UserAdmin]:
    return closing(UserAdmin(context.settings))


def _set_password(
    context: Context, name: str, password: str, credentials: Mapping[str, int]
) -> None:
    with _admin(context) as admin:
        admin.set_passwords(name, password, credentials)


def _warning(context: Context, name: str) -> str:
    is_own = name == context.settings.user
    return " This page works with that login, and will lose its access." if is_own else ""
