"""`flowlog sql --listen`: translates a query of the catalogue, which clients write in PostgreSQL's
dialect, for DuckDB.

A query of topics and tables is not translated here. The locked session checks the translation like
any other statement.

DuckDB's own `pg_catalog` lacks tables that psql reads, and would list only the topics that are
open. Fixed answers would not last, because clients change their queries with each version.

A *locked* session runs only queries of topics and tables, with no access to files or addresses.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, Final, NamedTuple

import sqlglot
from sqlglot import exp
from sqlglot.errors import ErrorLevel, SqlglotError
from sqlglot.optimizer.normalize_identifiers import normalize_identifiers

from .errors import PgError, SqlState
from .forms import read_array
from .system_facts import SCHEMAS, system_tables
from .system_tables import COLUMN_TABLES, FUNCTIONS, KEYWORD_FUNCTIONS, KEYWORDS, PREFIX, is_empty
from .tokens import tokens, unquoted

logging.getLogger("sqlglot").setLevel(logging.ERROR)  # It warns of statements that are no queries.

_ASYNCPG_TYPES: Final = """
    with types as (select oid, typname, if(typcategory = 'A', typelem, 0) element from sys$pg_type),
        asked as (from types where list_contains(getvariable('$1'), oid))
    select oid, 'pg_catalog' ns, typname as name, 'b'::blob kind, null::int8 basetype,
        element elemtype, ','::blob elemdelim, null::int8 range_subtype, null::text attrtypoids,
        null::text attrnames, (element = 0)::int as depth, null::text basetype_name,
        sys$format_type(element, -1) elemtype_name, null::text range_subtype_name
    from types where oid in (select unnest([oid, element]) from asked) order by depth desc
"""
"""asyncpg's own query for array types reads the columns of all tables. BLOB is sent as "char"."""
_CASTS: Final = {"name": "text", "oid": "bigint", '"char"': "text"}
_OPERATOR_WORDS: Final = {"~~": "like", "!~~": "not like", "~~*": "ilike", "!~~*": "not ilike"}
_RESERVED: Final = frozenset(
    """pg_am pg_attrdef pg_attribute pg_class pg_collation pg_constraint pg_database pg_depend
    pg_description pg_enum pg_extension pg_foreign_table pg_index pg_indexes pg_inherits pg_matviews
    pg_namespace pg_opclass pg_policy pg_proc pg_publication pg_publication_namespace
    pg_publication_rel pg_range pg_rewrite pg_roles pg_sequence pg_settings pg_statistic_ext
    pg_tables pg_tablespace pg_trigger pg_type pg_views""".split()  # noqa: SIM905  # a list would take a line for each
)
"""These names mean the catalogue even if a topic or table has the name.

Never add one: users' queries read their own tables by the other names, such as `pg_stats`.
"""


class SystemQuery(NamedTuple):
    """A query of the catalogue, translated for DuckDB."""

    text: str
    columns_condition: str = "true"
    """A condition that holds for each topic or table whose columns can be part of the answer."""
    reads_tables: bool = True


def translate(
    text: str, is_users_table: Callable[[str], bool], *, is_postgres: bool = False
) -> SystemQuery | None:
    """Translate a query of the catalogue.

    None if the statement is not about the catalogue. Raises `PgError`.
    """
    words = [unquoted(token[0]) for token in tokens(text) if token[0][0] != "'"]
    if words[:3] == ["with", "recursive", "typeinfo_tree"]:
        return SystemQuery(_ASYNCPG_TYPES)
    try:
        tree = sqlglot.parse_one("".join(_with_own_names(text)), read="postgres")
        tree = normalize_identifiers(tree, dialect="postgres")
        if not isinstance(tree, exp.Query | exp.Describe):
            return None
        _mark_system_tables(tree, is_users_table)
        if not _reads_only_system(tree):
            return None
        reads_tables = any(map(_is_system, tree.find_all(exp.Table)))
        for select in reversed(list(tree.find_all(exp.Select))):
            _name_columns(select)
            _simplify_if_empty(select)
        if is_postgres:
            _keep_meaning(tree)
        for node in reversed(list(tree.walk())):
            if (replacement := _for_duckdb(node)) is not node:
                node.replace(replacement)
        return SystemQuery(_sql(tree), _columns_condition(tree), reads_tables)
    except (SqlglotError, RecursionError) as error:
        if not any(word in SCHEMAS or word in _RESERVED for word in words):
            return None
        reason = str(error).partition("\n")[0]
        raise PgError(
            SqlState.SYNTAX, f"cannot read this query of the catalogue: {reason}"
        ) from None


def _sql(node: Any) -> str:
    return str(node.sql("duckdb", unsupported_level=ErrorLevel.RAISE))


def _with_own_names(text: str) -> Iterator[str]:
    """Drop `pg_catalog.` except before a table, and rename our functions before the parser takes
    them for its own."""
    found = list(tokens(text))
    words = ["", *(match[0].lower() for match in found), "", ""]
    position = skip_count = 0
    for n, token in enumerate(found):
        before, word, after, following = words[n : n + 4]
        gap = text[position : token.start()]
        position = token.end()
        if skip_count:
            skip_count -= 1
            continue
        yield gap
        if (word, after) == ("pg_catalog", ".") and unquoted(following) not in system_tables():
            skip_count = 1
        elif (word, after) == ("operator", "(") and ")" in words[n + 3 : n + 10]:
            skip_count = words.index(")", n + 3) - n - 1
            operator = "".join(words[n + 3 : n + 1 + skip_count]).removeprefix("pg_catalog.")
            yield f" {_OPERATOR_WORDS.get(operator, operator)} "
        elif (word, after, following) == (KEYWORDS, "(", ")"):
            skip_count = 2
            yield f"pg_catalog.{KEYWORDS} "
        elif word in FUNCTIONS and after == "(":
            yield PREFIX + word
        elif word in KEYWORD_FUNCTIONS and before not in (".", "as", "from", "join"):
            yield f"{PREFIX}{word}()"
        elif (before, word) == ("as", "select") and after in (",", "from"):
            yield '"select"'  # Metabase has this alias, which the parser takes for a query.
        else:
            yield '"default"' if word == "default" else token[0]


def _mark_system_tables(tree: Any, is_users_table: Callable[[str], bool]) -> None:
    """Decide which tables are the catalogue's.

    A name such as `pg_stats` is left to a user's table, unless the query surely reads the catalogue.
    """
    tables = [
        table
        for table in tree.find_all(exp.Table)
        if table.db in SCHEMAS or (not table.db and _is_in_pg_catalog(table))
    ]
    is_sure = any(table.db or table.name in _RESERVED for table in tables)
    for table in tables:
        table.meta["is_system"] = is_sure or not is_users_table(table.name)


def _is_in_pg_catalog(table: Any) -> bool:
    """Whether a bare name is that of a table there, and no WITH around it hides that table."""
    if not table.name.startswith("pg_") or table.name not in system_tables():
        return False
    node = table
    while (outer := node.parent) is not None:
        if isinstance(outer, exp.With):
            visible = outer.expressions[: None if outer.recursive else node.index]
        else:
            visible = [] if isinstance(node, exp.With) else getattr(outer, "ctes", [])
        if any(cte.alias == table.name for cte in visible):
            return False
        node = outer
    return True


def _is_system(table: Any) -> bool:
    return bool(table.meta.get("is_system"))


def _reads_only_system(tree: Any) -> bool:
    local = {cte.alias for cte in tree.find_all(exp.CTE)}
    named = [table for table in tree.find_all(exp.Table) if isinstance(table.this, exp.Identifier)]
    tables = [table for table in named if _is_system(table) or table.db or table.name not in local]
    known = {*system_tables(), KEYWORDS}
    others = [table.name for table in tables if not _is_system(table) or table.name not in known]
    if others and any(map(_is_system, tables)):
        hint = "a query reads either the catalogue, or topics and tables"
        raise PgError(SqlState.NO_TABLE, f"the catalogue has no table {others[0]!r}", hint)
    return not others


def _name_columns(select: Any) -> None:
    """As in PostgreSQL, a cast keeps its column's name, and a call has its function's name."""
    for column in list(select.expressions):
        inner = column
        while isinstance(inner, exp.Cast):
            inner = inner.this
        if isinstance(inner, exp.Anonymous) or (
            isinstance(inner, exp.Column) and inner is not column
        ):
            column.replace(exp.alias_(column, inner.name.removeprefix(PREFIX), quoted=True))


def _keep_meaning(tree: Any) -> None:
    """For PostgreSQL's dialect, whose session also divides integers as PostgreSQL does."""
    for like in list(tree.find_all(exp.Like, exp.ILike)):
        if not isinstance(like.parent, exp.Escape):
            like.replace(escaped := exp.Escape(expression=exp.convert("\\")))
            escaped.set("this", like)
    for division in tree.find_all(exp.Div):
        division.set("typed", False)
    if similar := tree.find(exp.SimilarTo):
        message = f"{similar.sql('postgres')} in a query of the catalogue is not supported"
        raise PgError(SqlState.NOT_SUPPORTED, message)
    for column in [output for select in tree.find_all(exp.Select) for output in select.expressions]:
        if isinstance(column, exp.AggFunc):
            name = "string_agg" if isinstance(column, exp.GroupConcat) else column.sql_name()
            column.replace(exp.alias_(column, name.lower(), quoted=True))
        elif isinstance(column, exp.Binary | exp.Literal) and column.parent is tree:
            column.replace(exp.alias_(column, "?column?", quoted=True))


def _is_empty(source: Any) -> bool:
    if isinstance(source, exp.Subquery):
        return _is_empty(source.this)
    if isinstance(source, exp.Table):
        return _is_system(source) and is_empty(source.name)
    return bool(source.meta.get("is_empty"))


def _simplify_if_empty(select: Any) -> None:
    """A query of indexes, triggers and the like has no rows, whichever functions it calls."""
    joins = select.args.get("joins") or []
    first = select.args.get("from_")
    if not first or select.is_star or any(joined.side in ("RIGHT", "FULL") for joined in joins):
        return
    aggregates = any(call.parent_select is select for call in select.find_all(exp.AggFunc))
    if aggregates and not select.args.get("group"):
        return
    if any(
        _is_empty(source.this) for source in [first, *(join for join in joins if not join.side)]
    ):
        names = [output.output_name or "?column?" for output in select.expressions]
        select.args.clear()
        select.set("expressions", [exp.alias_(exp.null(), name, quoted=True) for name in names])
        select.where(exp.false(), copy=False)
        select.meta["is_empty"] = True


def _call(name: str, *arguments: Any) -> Any:
    return exp.Anonymous(this=PREFIX + name, expressions=list(arguments))


def _for_duckdb(node: Any) -> Any:
    """The node's children are translated already."""
    match node:
        case exp.Collate():
            return node.this
        case exp.Format() if node.this.is_string and "%" in node.this.name:
            return _format(node)
        case exp.Cast():
            return _cast(node)
        case exp.NEQ() if node.this.name in ("typreceive", "typsend") and node.expression.is_int:
            return exp.true()  # ADBC compares these names of functions with the OID 0.
        case exp.Column() if node.db in SCHEMAS:
            node.set("db", None)
        case exp.Table() if _is_system(node):
            if not node.alias:
                node.set("alias", exp.TableAlias(this=exp.to_identifier(node.name, quoted=True)))
            node.set("this", exp.to_identifier(PREFIX + node.name))
            node.set("db", None)
        case exp.Table() if isinstance(node.this, exp.Func) and node.alias:
            if not node.alias_column_names:  # In PostgreSQL, the alias also names the one column.
                node.args["alias"].set("columns", [exp.to_identifier(node.alias)])
            if not isinstance(node.this, exp.GenerateSeries):
                return exp.Subquery(this=exp.select(node.this), alias=node.args["alias"])
    return node


def _cast(node: Any) -> Any:
    value = node.this
    name = node.to.sql("postgres").lower()
    if name in ("regclass", "regnamespace", "regtype"):
        found = _call(f"to_{name}", value)
        outer = node.parent
        is_text = isinstance(outer, exp.Cast) and outer.to.sql().lower() in ("text", "varchar")
        if not (is_text or isinstance(outer, exp.Alias)):
            return found
        if name == "regtype":
            return _call("format_type", found, exp.convert(-1))
        return _call(f"{name}_name", found)
    if name == "regproc":
        return exp.convert(value.name.removeprefix("pg_catalog.")) if value.is_string else value
    if name.endswith("[]") and value.is_string:
        with suppress(ValueError):
            node.set("this", exp.convert(read_array(value.name)))
    return exp.cast(value, _CASTS[name]) if name in _CASTS else node


def _format(node: Any) -> Any:
    """PostgreSQL's `format` with %s and %I. DuckDB's own has {} for its places."""
    if "{" in node.this.name:
        return node
    texts = re.split("(%.?)", node.this.name)
    if len(texts) // 2 != len(node.expressions) or not {*texts[1::2]} <= {"%s", "%I"}:
        message = f"the format {node.this.name!r} in a query of the catalogue is not supported"
        raise PgError(SqlState.NOT_SUPPORTED, message)
    parts = list(map(exp.convert, texts))
    parts[1::2] = [
        _call("quote_ident", exp.cast(value, "text")) if place == "%I" else value
        for place, value in zip(texts[1::2], node.expressions, strict=True)
    ]
    return exp.Anonymous(this="concat", expressions=parts)


def _columns_condition(tree: Any) -> str:
    """The conditions that only name a table, from each place where the query reads columns."""
    alternatives = []
    for table in tree.find_all(exp.Table):
        if not _is_system(table) or table.name.removeprefix(PREFIX) not in COLUMN_TABLES:
            continue
        if (select := table.parent_select) is None:
            continue
        conditions = _conjuncts(select.args["where"].this) if select.args.get("where") else []
        known = _naming_columns(table, select, conditions)
        usable = [condition.copy() for condition in conditions if _uses_only(condition, known)]
        for column in (column for condition in usable for column in condition.find_all(exp.Column)):
            column.set("table", None)
        alternatives.append(exp.and_(exp.true(), *usable))
    return _sql(exp.or_(exp.false(), *alternatives))


def _naming_columns(table: Any, select: Any, conditions: list[Any]) -> set[tuple[str, str]]:
    """The qualified columns that say to which topic or table a row of `table` belongs."""
    joins = select.args.get("joins") or []
    own_join = table.parent if isinstance(table.parent, exp.Join) else None
    known = set()
    # On the outer side of a join, a missing row would turn into a row of nulls.
    if not (own_join and own_join.side) and not any(
        joined.side in ("RIGHT", "FULL") for joined in joins
    ):
        names = ["attrelid"] if table.name.endswith("attribute") else ["table_schema", "table_name"]
        known = {(alias, name) for alias in (table.alias, "") for name in names}
    for join in joins:
        if (join is own_join or not join.side) and join.args.get("on"):
            conditions = conditions + _conjuncts(join.args["on"])
    for condition in conditions:
        sides = {
            side.name: side.table
            for side in condition.iter_expressions()
            if isinstance(side, exp.Column)
        }
        if (
            isinstance(condition, exp.EQ)
            and sides.get("attrelid") == table.alias
            and sides.get("oid")
        ):
            known |= {(sides["oid"], name) for name in ("oid", "relname", "relnamespace")}
    return known


def _uses_only(condition: Any, known: set[tuple[str, str]]) -> bool:
    """A subquery may read functions, whose aliases are then columns, but no table."""
    if any(isinstance(table.this, exp.Identifier) for table in condition.find_all(exp.Table)):
        return False
    known = known | {("", alias.name) for alias in condition.find_all(exp.TableAlias)}
    return all((column.table, column.name) in known for column in condition.find_all(exp.Column))


def _conjuncts(condition: Any) -> list[Any]:
    condition = condition.unnest() if isinstance(condition, exp.Paren) else condition
    if isinstance(condition, exp.And):
        return _conjuncts(condition.left) + _conjuncts(condition.right)
    return [condition]
