// The tables of all running apps.

import { Badge, Card, Link, Page } from "../components/basics.js";
import { Empty, Loaded, Notice } from "../components/states.js";
import { Search, Table } from "../components/table.js";
import { useApi } from "../lib/api.js";
import { html } from "../lib/ui.js";

const COLUMNS = [
  { title: "Table", grow: true, cell: (table) => html`<${Link} to=${["tables", table.app, table.name]} />` },
  { title: "App", cell: (table) => html`<span class="nowrap"><${Link} to=${["apps", table.app]} /></span>` },
  {
    title: "Kind",
    cell: (table) => html`<${Badge} tone=${table.kind === "window" ? "info" : "plain"}>${table.kind}<//>`,
  },
  { title: "Key", optional: true, cell: (table) => html`<code class="nowrap">${table.key}</code>` },
  { title: "Value", optional: true, cell: (table) => html`<code class="nowrap">${table.value}</code>` },
];

export function TablesPage({ query }) {
  const tables = useApi("tables", {}, { everyMs: 5000 });
  const search = (query.search ?? "").toLowerCase();
  const matches = (table) => `${table.app} ${table.name}`.toLowerCase().includes(search);
  const empty = search
    ? html`<${Empty} icon="search" title="No table matches" />`
    : html`<${Empty} icon="table-2" title="No tables">The tables of running apps appear here.<//>`;
  const silent = tables.data?.silent ?? [];
  return html`<${Page} title="Tables">
    ${
      silent.length > 0 &&
      html`<${Notice}>
      No worker of these apps answers, so their tables are missing: ${silent.join(", ")}.<//>`
    }
    <${Card}>
      <div class="toolbar"><${Search} query=${query} label="Search tables" /></div>
      <${Loaded} from=${tables}>${(
        data,
      ) => html`<${Table} columns=${COLUMNS} rows=${data.tables.filter(matches)}
        empty=${empty} />`}<//>
    <//>
  <//>`;
}
