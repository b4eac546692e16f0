// Transactions that their coordinators know, and the search for those that hang.

import { Button, Card, Link, Page, Select, State, Tabs } from "../components/basics.js";
import { ChangeDialog, Opens } from "../components/dialogs.js";
import { Empty, Loaded } from "../components/states.js";
import { Pager, Search, Table } from "../components/table.js";
import { useApi } from "../lib/api.js";
import * as format from "../lib/format.js";
import { setQuery } from "../lib/router.js";
import { html } from "../lib/ui.js";

const IDLE_TIMES = [
  ["", "Idle for over 15 minutes"],
  ["60", "Idle for over a minute"],
  ["0", "Idle for any time"],
];

const COLUMNS = [
  { title: "Transactional id", grow: true, cell: (one) => html`<code>${one.transactional_id}</code>` },
  { title: "State", cell: (one) => html`<${State} of=${one.state} />` },
  { title: "Open for", number: true, optional: true, cell: (one) => format.duration(one.age_seconds) },
  { title: "Partitions", number: true, optional: true, cell: (one) => one.partitions.length },
  { title: "Producer", number: true, optional: true, cell: (one) => one.producer_id },
  { title: "Epoch", number: true, optional: true, cell: (one) => one.producer_epoch ?? format.UNKNOWN },
];

function detail(one) {
  const links = one.partitions.map(
    ([topic, partition]) =>
      html`<${Link} to=${["topics", topic]} query=${{ partition, uncommitted: true }}>${topic}-${partition}<//>`,
  );
  return html`<div class="stack">
    <p>Broker ${one.coordinator} coordinates it.
      ${one.timeout_ms && ` A transaction is aborted after ${format.duration(one.timeout_ms / 1000)}.`}</p>
    ${links.length > 0 && html`<div class="row">${links}</div>`}
  </div>`;
}

function Known({ query }) {
  const loaded = useApi("transactions", { search: query.search, offset: query.offset }, { everyMs: 5000 });
  const empty = query.search
    ? html`<${Empty} icon="search" title="No transactional id matches" />`
    : html`<${Empty} icon="arrow-left-right" title="No transactions">
      Workers and other transactional producers appear here.<//>`;
  return html`<${Card}>
    <div class="toolbar"><${Search} query=${query} label="Search transactional ids" /></div>
    <${Loaded} from=${loaded}>
      ${(
        page,
      ) => html`<${Table} columns=${COLUMNS} rows=${page.transactions} rowKey=${(one) => one.transactional_id}
        detail=${detail} empty=${empty} />
        <${Pager} page=${page} noun="transactional id" />`}
    <//>
  <//>`;
}

function Hanging({ query }) {
  const loaded = useApi("transactions/hanging", { max_timeout_s: query.idle }, { everyMs: 0 });
  const abort = (
    { topic, partition, start_offset },
    close,
  ) => html`<${ChangeDialog} title="Abort the transaction" verb="Abort"
    tone="danger" typed=${topic} path="transactions/abort" body=${() => ({ topic, partition, start_offset })}
    onDone=${loaded.reload} onClose=${close} />`;
  const columns = [
    {
      title: "Partition",
      grow: true,
      cell: (one) => html`<${Link} to=${["topics", one.topic]}>${one.topic}-${one.partition}<//>`,
    },
    { title: "From offset", number: true, cell: (one) => one.start_offset },
    { title: "Producer", number: true, optional: true, cell: (one) => one.producer_id },
    { title: "Idle for", number: true, optional: true, cell: (one) => format.duration(one.silent_seconds) },
    { title: "", cell: (one) => html`<${Opens} dialog=${(close) => abort(one, close)}>Abort<//>` },
  ];
  const empty = html`<${Empty} icon="circle-check" title="No transaction hangs">
    A transaction hangs if no coordinator will end it. It blocks all readers of committed records.
  <//>`;
  return html`<${Card}>
    <div class="toolbar">
      <${Select} aria-label="Idle time" options=${IDLE_TIMES} value=${query.idle ?? ""}
        onChange=${(idle) => setQuery({ idle })} />
      <${Button} icon="refresh-cw" label="Search again" onClick=${loaded.reload} />
    </div>
    <${Loaded} from=${loaded}>
      ${(data) => html`<${Table} columns=${columns} rows=${data.hanging}
        empty=${empty} rowKey=${(one) => `${one.topic}-${one.partition}@${one.start_offset}`} />`}
    <//>
  <//>`;
}

export function TransactionsPage({ query }) {
  return html`<${Page} title="Transactions">
    <${Tabs} path=${["transactions"]} current=${query.tab} tabs=${[
      { id: "known", title: "Transactional ids", show: () => html`<${Known} query=${query} />` },
      { id: "hanging", title: "Hanging", show: () => html`<${Hanging} query=${query} />` },
    ]} />
  <//>`;
}
