// The list of apps.

import { Card, Icon, Link, Page, State, Unread, Waited } from "../components/basics.js";
import { Empty, Loaded } from "../components/states.js";
import { Pager, Search, Table } from "../components/table.js";
import { useApi } from "../lib/api.js";
import * as format from "../lib/format.js";
import { html } from "../lib/ui.js";

export function NoApps() {
  return html`<${Empty} icon="workflow" title="No apps yet" command="flowlog worker app.py">
    An app appears here once one of its workers has processed a record.
  <//>`;
}

export function BusiestStep({ app }) {
  if (!app.busiest_step) return format.UNKNOWN;
  return html`<span class="row nowrap"><span class="warn"><${Icon} name="flame" /></span>${app.busiest_step}</span>`;
}

const COLUMNS = [
  { title: "App", grow: true, cell: (app) => html`<${Link} to=${["apps", app.name]} />` },
  { title: "State", cell: (app) => html`<${State} of=${app.state} />` },
  { title: "Busiest step", optional: true, cell: (app) => html`<${BusiestStep} app=${app} />` },
  {
    title: "Last error",
    optional: true,
    cell: (app) =>
      app.last_error_ms
        ? html`<${Link} to=${["apps", app.name]} query=${{ tab: "errors" }}>${format.time(app.last_error_ms)}<//>`
        : format.UNKNOWN,
  },
  { title: "Workers", number: true, optional: true, cell: (app) => format.count(app.worker_count) },
  { title: "Input", number: true, cell: (app) => format.rate(app.rate) },
  { title: "Lag", number: true, optional: true, cell: (app) => html`<${Unread} of=${app} />` },
  { title: "Waiting for calls", number: true, optional: true, cell: (app) => format.count(app.waiting) },
  { title: "Behind", number: true, optional: true, cell: (app) => html`<${Waited} of=${app} />` },
];

export function AppsPage({ query }) {
  const apps = useApi("apps", { search: query.search, offset: query.offset });
  const empty = query.search ? html`<${Empty} icon="search" title="No app matches" />` : html`<${NoApps} />`;
  return html`<${Page} title="Apps">
    <${Card}>
      <div class="toolbar"><${Search} query=${query} label="Search apps" /></div>
      <${Loaded} from=${apps}>
        ${(
          page,
        ) => html`<${Table} columns=${COLUMNS} rows=${page.apps} rowKey=${(app) => app.name} empty=${empty} />
          <${Pager} page=${page} noun="app" />`}
      <//>
    <//>
  <//>`;
}
