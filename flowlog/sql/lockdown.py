"""Sandboxes the SQL of the web console and of PostgreSQL clients.

Such a *locked* session runs one query, which reads topics and tables and nothing else.

DuckDB's settings deny files, addresses and extensions. The check of the statement is a second
barrier, which also hides the settings, since they hold paths and may hold a proxy's password.
"""

from __future__ import annotations

from typing import Any, Final

from flowlog.errors import FlowlogError

from .needs import nodes, syntax_tree

SETTABLE: Final = ["disabled_optimizers", "TimeZone", "integer_division"]
SETTINGS: Final = f"""
    set temp_directory = '';
    set allow_persistent_secrets = false;
    set allow_community_extensions = false;
    set autoload_known_extensions = false;
    set enable_external_access = false;
    set disabled_filesystems = 'LocalFileSystem';
    set allowed_configs = {SETTABLE};
    set lock_configuration = true;
"""
_TABLE_FUNCTIONS: Final = {"range", "generate_series", "unnest", "repeat", "json_each", "json_tree"}
_HIDDEN: Final = ("duckdb_", "pragma_", "pg_", "current_setting", "getenv", "json_serialize_")
_HIDDEN_VIEWS: Final = {"pg_settings", "duckdb_databases", "pragma_database_list"}


def check_query(connection: Any, text: str) -> None:
    """Raise SQL_REFUSED unless the text is one query that a locked session may run."""
    tree = syntax_tree(connection, text)
    if tree["error"] or len(tree["statements"]) != 1:
        raise refusal("only one query is allowed here, such as SELECT or DESCRIBE")
    for node in nodes(tree):
        if node.get("type") == "TABLE_FUNCTION":
            name = str(node["function"].get("function_name")).lower()
            is_refused = name not in _TABLE_FUNCTIONS
        elif node.get("class") == "FUNCTION":
            is_refused = (name := node["function_name"].lower()).startswith(_HIDDEN)
        else:
            is_refused = (name := str(node.get("table_name")).lower()) in _HIDDEN_VIEWS
        if is_refused:
            raise refusal(f"{name} is not allowed here")


def refusal(message: str) -> FlowlogError:
    """The error for what only a locked session refuses."""
    return FlowlogError(message, code="SQL_REFUSED", hint="flowlog sql has no such limit")
