"""`ssl.principal.mapping.rules`: from a certificate's subject to a user name (KIP-371)."""

from __future__ import annotations

import re
from typing import Final

from flowlog.errors import ConfigError

_PART: Final = r"((?:\\.|[^\\/])*)"
_RULE: Final = re.compile(rf"\s*(?:DEFAULT|RULE:{_PART}/{_PART}/([LU]?))\s*(?:,|$)")
_REFERENCE: Final = re.compile(r"\\(.)|\$(\d)|\$\{(\w+)\}")


class PrincipalRules:
    """The rules that map a certificate's subject to a user name.

    Patterns and replacements are written as for Java: `$1` is the first group.
    """

    def __init__(self, text: str) -> None:
        """Raises ConfigError."""
        self._rules: list[tuple[re.Pattern[str], str, str]] = []
        text = text or "DEFAULT"
        position = 0
        while position < len(text):
            found = _RULE.match(text, position)
            if found is None:
                raise ConfigError(
                    f"ssl.principal.mapping.rules: cannot read {text[position:]!r}",
                    hint="a rule is RULE:pattern/replacement/ with an optional L or U, or DEFAULT",
                )
            position = found.end()
            pattern, replacement, case = (
                found.groups() if found[1] is not None else ("(.+)", "$1", "")
            )
            self._rules.append((_compile(pattern), replacement, case))

    def user_of(self, subject: str) -> str | None:
        """The name by the first rule that matches the whole subject (RFC 4514); None if none does."""
        for pattern, replacement, case in self._rules:
            if found := pattern.fullmatch(subject):
                name = _expand(replacement, found)
                return {"L": name.lower(), "U": name.upper()}.get(case, name) or None
        return None


def _compile(pattern: str) -> re.Pattern[str]:
    try:
        return re.compile(re.sub(r"\(\?<(?=\w)", "(?P<", pattern))
    except re.error as error:
        raise ConfigError(f"ssl.principal.mapping.rules: {pattern!r}: {error}") from None


def _expand(replacement: str, groups: re.Match[str]) -> str:
    def value(reference: re.Match[str]) -> str:
        escaped, number, name = reference.groups()
        try:
            return str(escaped or groups[name or int(number)] or "")
        except IndexError:  # As in Kafka, a reference to no group is text.
            return reference[0]

    return _REFERENCE.sub(value, replacement)
