// On an app's page: its other versions, the progress of its operations, and the diff of a held version.

import { Badge, Button, Card, Link, Meter } from "../components/basics.js";
import { Failure, Loading, Notice } from "../components/states.js";
import { Table } from "../components/table.js";
import { ask, useApi } from "../lib/api.js";
import * as format from "../lib/format.js";
import { html, useEffect, useRef, useState } from "../lib/ui.js";

const OPERATIONS_MS = 5000; // Each request reads the app's control logs.

const OPERATION_COLUMNS = [
  {
    title: "Operation",
    grow: true,
    cell: (one) =>
      html`<${Badge} tone="info">${one.kind}<//> <b>${one.subject}</b><p class="note">${format.sentence(one.note)}</p>`,
  },
  { title: "Left", number: true, cell: (one) => format.plural(one.left, one.unit) },
  {
    title: "Done",
    number: true,
    optional: true,
    cell: (one) => html`<${Meter} share=${one.total > 0 ? Math.max(0, 1 - one.left / one.total) : null} />`,
  },
];

const count = (title, field, hint) => ({ title, hint, number: true, cell: (row) => format.count(row[field]) });
const COUNT_COLUMNS = [
  { title: "Table", grow: true, cell: (row) => html`<b>${row.table}</b>` },
  count("Added", "added"),
  count("Changed", "changed"),
  count("Removed", "removed"),
  count("Not compared", "not_compared", "Compaction has removed their values of that moment"),
];

const stored = (text) =>
  text == null ? html`<i class="muted">no row</i>` : html`<div class="sample mono">${text}</div>`;

function Differences({ diff }) {
  const samples = diff.tables.flatMap(({ table, samples }) => samples.map((one) => ({ table, ...one })));
  const columns = [
    { title: "Sample of", cell: (row) => row.table },
    { title: "Change", cell: (row) => html`<${Badge}>${row.change}<//>` },
    { title: "Key", cell: (row) => stored(row.key) },
    { title: `Version ${diff.live}`, cell: (row) => stored(row.old) },
    { title: `Version ${diff.next}`, cell: (row) => stored(row.new) },
  ];
  const failures = diff.failures.map(
    (one) => `${format.plural(one.count, "record")} newly failed in ${one.step}, the first with ${one.error}`,
  );
  return html`${[...failures, ...diff.pending].map((text) => html`<${Notice} tone="warn">${text}<//>`)}
    <${Table} columns=${COUNT_COLUMNS} rows=${diff.tables} />
    ${samples.length > 0 && html`<${Table} columns=${columns} rows=${samples} />`}`;
}

function Diff({ app, atMs }) {
  const running = useRef(null);
  const [state, setState] = useState({});
  const cancel = () => running.current?.abort();
  useEffect(() => cancel, []);
  async function compare() {
    running.current = new AbortController();
    const { signal } = running.current;
    setState({ isRunning: true });
    const outcome = await ask("app/diff", { app }, signal).then(
      (diff) => ({ diff }),
      (error) => ({ error }),
    );
    setState(signal.aborted ? {} : outcome);
  }
  const button = html`<${Button} onClick=${state.isRunning ? cancel : compare}>${state.isRunning ? "Cancel" : "Compare"}<//>`;
  return html`<${Card} title="Diff of the held version" note="As of ${format.time(atMs)}" actions=${button}>
    ${state.isRunning && html`<${Loading} />`}
    ${state.error && html`<${Failure} error=${state.error} />`}
    ${state.diff && html`<${Differences} diff=${state.diff} />`}
    <footer class="card-foot">A comparison reads the recomputed tables of both versions, and shows rows as they are stored.</footer>
  <//>`;
}

export function Operations({ app }) {
  const { data, error } = useApi("app/operations", { app }, { everyMs: OPERATIONS_MS });
  if (!data && !error) return null;
  const { versions = [], operations = [], held_at_ms: heldAtMs } = data ?? {};
  return html`${error && html`<${Notice} tone="warn">The progress of operations cannot be read: ${error.message}<//>`}
    ${versions
      .filter((one) => one.app !== app)
      .map((one) => html`<${Notice} tone="info">${format.sentence(one.text)}. See <${Link} to=${["apps", one.app]} />.<//>`)}
    ${operations.length > 0 && html`<${Card} title="In progress"><${Table} columns=${OPERATION_COLUMNS} rows=${operations} /><//>`}
    ${heldAtMs && html`<${Diff} key=${heldAtMs} app=${app} atMs=${heldAtMs} />`}`;
}
