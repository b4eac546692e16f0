"""The checks of `flowlog doctor` for an Iceberg sink. It creates no catalog, namespace or table."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from contextlib import closing
from typing import Any

from pyiceberg.utils.config import Config

from flowlog.base.object_store.folder import check_writable
from flowlog.io.writing.arrow_options import ColumnOptions
from flowlog.streams.connectors.protocols import Diagnosis, SinkRun

from .catalog import Connection, check_warehouse
from .writer import TableColumns


def diagnose_table(
    catalog: str, properties: Mapping[str, str], name: str, run: SinkRun, options: ColumnOptions
) -> Iterator[Diagnosis]:
    """Check the catalog and the table. Raises what opening the sink would."""
    columns = TableColumns(name, run, options)
    settings: dict[str, Any] = {**(Config().get_catalog_config(catalog) or {}), **properties}
    changed = {"init_catalog_tables": "false", "schema_version": "v0"}  # "v1" would migrate it.
    scheme, _, file = str(settings.get("uri", "")).partition(":///")
    file = file.partition("?")[0].removeprefix("file:")
    if scheme.startswith("sqlite") and not os.path.exists(file):  # Connecting would create it.
        if not os.access(os.path.dirname(os.path.abspath(file)), os.W_OK):
            hint = "create its folder, and let the workers' user write to it"
            yield Diagnosis("failed", f"the catalog {file} cannot be created", hint)
            return
        changed["uri"] = "sqlite://"
        state = "will be created"
    else:
        state = "answers"
    with closing(Connection(catalog, {**properties, **changed})) as connection:
        with connection.mapped_errors():
            table = connection.find(name)
        yield Diagnosis("ok", f"the catalog {catalog} {state}")
        place = str(settings.get("warehouse", "")) if table is None else table.location()
        if place.startswith(("file://", "/")):
            check_writable(place.removeprefix("file://"))
        elif table is None and connection.is_sql:  # Other catalogs may bring their own credentials.
            with connection.mapped_errors():
                check_warehouse(settings)
    if table is None:
        yield Diagnosis("ok", f"the table {name} will be created")
        return
    columns.arrow_schema(table)
    yield Diagnosis("ok", f"the table {name} has the right columns")
    if warning := columns.warning(table):
        yield Diagnosis("warning", warning, "keep such columns in another table")
