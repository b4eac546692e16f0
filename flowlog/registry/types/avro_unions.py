"""Schema registry: chooses the branch of an Avro union whose branches a value does not tell apart.

fastavro takes the first that fits, which would turn a `Debit{cents}` into a `Credit{cents}`. Such a
dict names its branch under the key "-type", as is fastavro's convention. Without that it is refused.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, Final

import fastavro

BRANCH_KEY: Final = "-type"
_LOOKALIKES: Final[dict[type, tuple[str, ...]]] = {
    dict: ("record", "error", "map"),
    str: ("enum",),
    bytes: ("fixed",),
}

Tags = Mapping[str, Mapping[str, Collection[Any]]]
"""By the name of a record and of its field: the only values that the record's class has there."""


class UnionBranches:
    """A helper that chooses and marks the branches of unions, in one parsed schema's values."""

    def __init__(self, schema: Any, named: dict[str, Any], tags: Tags) -> None:
        self._named = named
        self._tags = tags
        parts = [
            field["type"] for definition in named.values() for field in definition.get("fields", ())
        ]
        self.are_unclear = any(map(self._is_unclear, [schema, *parts]))
        """Whether the schema has such a union. If not, the methods are not needed."""

    def _is_unclear(self, schema: Any) -> bool:
        if isinstance(schema, list):
            has_several = any(len(self._branches(schema, cls)) > 1 for cls in _LOOKALIKES)
            return has_several or any(map(self._is_unclear, schema))
        return isinstance(schema, dict) and self._is_unclear(
            schema.get("items", schema.get("values"))
        )

    def chosen(self, schema: Any, datum: Any) -> Any:
        """The datum in fastavro's tuple notation. Raises ValueError if a branch is not clear."""
        if not isinstance(schema, list):
            return self._parts(self.chosen, schema, datum)
        found = self._candidates(schema, datum)
        if len(found) > 1:
            advice = f', or add "{BRANCH_KEY}": "{_name(found[0])}"' if type(datum) is dict else ""
            raise ValueError(
                f"{datum!r:.60} may be {' or '.join(map(_name, found))} in its Avro union;"
                f" use classes with tags{advice}"
            )
        return (_name(found[0]), self._parts(self.chosen, found[0], datum)) if found else datum

    def marked(self, schema: Any, datum: Any) -> Any:
        """What fastavro has read with `return_record_name`, as a datum that `chosen` takes."""
        if not isinstance(schema, list):
            return self._parts(self.marked, schema, datum)
        name, datum = datum if isinstance(datum, tuple) else ("map", datum)
        branches = self._branches(schema, type(datum))
        if not (branches and isinstance(datum, dict | list)):
            return datum
        own = max(
            branches, key=lambda branch: (_name(branch) == name, _short(name) in _names(branch))
        )
        datum = self._parts(self.marked, own, datum)
        is_clear = self._candidates(schema, datum) == [own]
        return datum if is_clear else {BRANCH_KEY: _name(own), **datum}

    def _parts(self, convert: Any, schema: Any, datum: Any) -> Any:
        own = self._definition(schema)
        if isinstance(datum, list | tuple) and "items" in own:
            return [convert(own["items"], element) for element in datum]
        if not isinstance(datum, dict):
            return datum
        types = {field["name"]: field["type"] for field in own.get("fields", ())}
        return {
            name: convert(types.get(name, own.get("values", "null")), part)
            for name, part in datum.items()
            if (name, part) != (BRANCH_KEY, _name(own))
        }

    def _candidates(self, union: list[Any], datum: Any) -> list[Any]:
        found = self._branches(union, type(datum))
        if type(datum) is dict and BRANCH_KEY in datum:
            return [branch for branch in found if _name(branch) == datum[BRANCH_KEY]]
        if len(found) <= 1:
            return found if isinstance(datum, dict | list | tuple) else []
        found = [branch for branch in found if self._fits(branch, datum)]
        whole = [
            branch
            for branch in found
            if "fields" not in branch or len(branch["fields"]) == len(datum)
        ]
        return whole or found

    def _fits(self, branch: Any, datum: Any) -> bool:
        if "fields" in branch:
            tags = self._tags.get(_short(branch["name"]), {})
            if datum.keys() - {field["name"] for field in branch["fields"]} or any(
                datum[name] not in values for name, values in tags.items() if name in datum
            ):
                return False
        parsed = {**branch, "__fastavro_parsed": True, "__named_schemas": self._named}
        return bool(
            fastavro.validate(datum, parsed, raise_errors=False, disable_tuple_notation=True)
        )

    def _branches(self, union: list[Any], cls: type) -> list[Any]:
        types = ("array",) if cls in (list, tuple) else _LOOKALIKES.get(cls, ())
        return [branch for branch in map(self._definition, union) if branch["type"] in types]

    def _definition(self, schema: Any) -> Any:
        return self._named.get(schema, {"type": schema}) if isinstance(schema, str) else schema


def _name(branch: Any) -> str:
    return str(branch["type"] if branch["type"] in ("map", "array") else branch.get("name"))


def _names(branch: Any) -> list[str]:
    return [_short(name) for name in (_name(branch), *branch.get("aliases", ()))]


def _short(name: str) -> str:
    return name.rpartition(".")[2]
