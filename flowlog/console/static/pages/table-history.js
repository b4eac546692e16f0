// The tab of an aggregate's page for a key's events and its earlier states.

import { Button, Card } from "../components/basics.js";
import { Empty, Loaded } from "../components/states.js";
import { Search, Table } from "../components/table.js";
import { Preview, Value } from "../components/values.js";
import { useApi } from "../lib/api.js";
import * as format from "../lib/format.js";
import { parseRows } from "../lib/json.js";
import { setQuery } from "../lib/router.js";
import { html } from "../lib/ui.js";

const IDS = { event_id: "Event id", causation_id: "Causation id", correlation_id: "Correlation id" };

const parseEvents = (text) => parseRows(text, ["value", "metadata"]);
const hasMetadata = (row) => row.metadata != null && row.metadata !== "{}";

const COLUMNS = [
  { title: "Version", number: true, cell: (row) => row.version },
  { title: "Event", grow: true, cell: (row) => html`<${Preview} field=${{ text: row.value }} />` },
  {
    title: "Metadata",
    optional: true,
    cell: (row) => hasMetadata(row) && html`<${Preview} field=${{ text: row.metadata }} />`,
  },
  { title: "Command id", optional: true, cell: (row) => row.id },
  { title: "Timestamp", number: true, optional: true, cell: (row) => format.time(row.timestamp) },
];

function Ids({ of }) {
  const lines = Object.entries(IDS).flatMap(([name, title]) => (of[name] ? `${title.padEnd(16)}${of[name]}` : []));
  return lines.length > 0 && html`<div class="value"><header><h3>Ids</h3></header><pre>${lines.join("\n")}</pre></div>`;
}

function State({ title, asked }) {
  const state = useApi("table/state", asked, { parse: parseRows, everyMs: 0 });
  const show = (answer) => html`<${Value} title=${title} field=${{ text: answer.value }} />`;
  return html`<${Loaded} from=${state.isStale ? {} : state}>${show}<//>`;
}

export function History({ source, query }) {
  const asked = { ...source, key: query.key };
  const after = query.after_key === query.key ? query.after : null;
  const events = useApi(query.key ? "table/events" : null, { ...asked, after }, { parse: parseEvents, everyMs: 5000 });
  const turnTo = (next) => setQuery({ after: next, after_key: query.key });
  const detail = (row) => html`<${Value} title="Event" field=${{ text: row.value }} />
    ${hasMetadata(row) && html`<${Value} title="Metadata" field=${{ text: row.metadata }} />`}
    <${Ids} of=${row} />
    <${State} title="State after this event" asked=${{ ...asked, version: row.version }} />`;
  const show = (answer) => html`<${Table} columns=${COLUMNS} rows=${answer.entries} rowKey=${(row) => row.version}
      detail=${detail} empty=${html`<${Empty} icon="search" title="This key has no events" />`} />
    ${
      (after || answer.next) &&
      html`<footer class="card-foot">
      <span>${format.plural(answer.entries.length, "event")} on this page</span>
      <span class="row">
        <${Button} disabled=${!after} onClick=${() => turnTo(null)}>First page<//>
        <${Button} disabled=${!answer.next} onClick=${() => turnTo(answer.next)}>Next page<//>
      </span>
    </footer>`
    }`;
  return html`<div class="row">
      <${Search} name="key" query=${query} label="Key" />
      <${Search} name="at" query=${query} label="State at, such as -1h" />
    </div>
    ${query.key && query.at && html`<${State} title="State at that time" asked=${{ ...asked, at: query.at }} />`}
    <${Card}>${
      query.key
        ? html`<${Loaded} from=${events.isStale ? {} : events}>${show}<//>`
        : html`<${Empty} icon="search" title="Type a key to see its events" />`
    }<//>`;
}
