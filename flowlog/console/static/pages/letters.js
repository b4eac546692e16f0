// An app's dead letters, with replay and drop.

import { Button, Card, Check, State } from "../components/basics.js";
import { ChangeDialog } from "../components/dialogs.js";
import { RecordDetail, RecordLink } from "../components/record.js";
import { Empty, Loaded, Notice } from "../components/states.js";
import { Pager, Table } from "../components/table.js";
import { useApi } from "../lib/api.js";
import * as format from "../lib/format.js";
import { setQuery } from "../lib/router.js";
import { html, useState } from "../lib/ui.js";

const idColumn = { title: "Id", cell: (letter) => html`<code class="nowrap">${letter.id}</code>` };
const stepColumn = {
  title: "Step",
  optional: true,
  cell: (letter) => html`<b class="nowrap">${letter.step}</b>`,
};
const errorColumn = {
  title: "Error",
  grow: true,
  cell: (letter) => html`<code class="preview">${letter.error}</code>`,
};

function detail({ note, origin, traceback, record }) {
  const [topic, partition, offset] = origin ?? [];
  return html`<div class="stack">
    ${note && html`<${Notice}>${format.sentence(note)}<//>`}
    ${origin && html`<p class="muted">It came from <${RecordLink} ...${{ topic, partition, offset }} /></p>`}
    ${traceback && html`<pre class="block">${traceback}</pre>`}
    <${RecordDetail} record=${record} keepsHeader=${(name) => !name.startsWith("__streams.errors.")} />
  </div>`;
}

export function Letters({ app, query, onChange }) {
  // Each request reads all letters, so the list is not refreshed by itself.
  const letters = useApi("letters", { app, settled: query.settled, offset: query.offset }, { everyMs: 0 });
  function reload() {
    letters.reload();
    onChange?.();
  }
  const [ticked, setTicked] = useState([]);
  const [action, setAction] = useState(null);
  const open = (letters.data?.letters ?? []).filter((letter) => !letter.is_settled);
  const chosen = open.filter((letter) => ticked.includes(letter.id));

  const box = (label, group) => html`<input type="checkbox" aria-label=${label} disabled=${group.length === 0}
    checked=${group.length > 0 && group.every((letter) => ticked.includes(letter.id))}
    onChange=${(event) => {
      const ids = group.map((letter) => letter.id);
      setTicked([...ticked.filter((id) => !ids.includes(id)), ...(event.target.checked ? ids : [])]);
    }} />`;
  const columns = [
    {
      title: box("Choose all", open),
      cell: (letter) => !letter.is_settled && box(`Choose ${letter.id}`, [letter]),
    },
    idColumn,
    {
      title: "Failed at",
      optional: true,
      cell: (letter) => html`<span class="nowrap">${format.time(letter.record.timestamp_ms)}</span>`,
    },
    stepColumn,
    errorColumn,
    { title: "State", cell: (letter) => html`<${State} of=${letter.state} />` },
  ];

  return html`<${Card}>
    <div class="toolbar">
      <${Button} icon="rotate-ccw" disabled=${chosen.length === 0} onClick=${() => setAction("Replay")}>Replay<//>
      <${Button} icon="trash-2" disabled=${chosen.length === 0} onClick=${() => setAction("Drop")}>Drop<//>
      <span class="push" />
      <${Check} label="Replayed and dropped" checked=${Boolean(query.settled)}
        onChange=${(settled) => setQuery({ settled, offset: null })} />
      <${Button} icon="refresh-cw" label="Refresh" onClick=${reload} />
    </div>
    ${
      letters.data?.knows_topics === false &&
      html`<${Notice} tone="warn">No worker answers, so only the default topic is read.
        ${" "}If the app has other dead-letter topics, their letters are missing here.<//>`
    }
    <${Loaded} from=${letters}>
      ${(
        page,
      ) => html`<${Table} columns=${columns} rows=${page.letters} rowKey=${(letter) => letter.id} detail=${detail}
          empty=${html`<${Empty} icon="circle-check" title="No open dead letters">
            A step with <code>on_error=fl.dlq()</code> puts the records that it fails on here.
          <//>`} />
        <${Pager} page=${page} noun="letter" />`}
    <//>
    ${
      action &&
      html`<${ChangeDialog} title="${action} dead letters" verb=${action}
        tone=${action === "Drop" ? "danger" : "primary"}
      path="letters/${action.toLowerCase()}" planColumns=${[idColumn, stepColumn, errorColumn]}
      body=${(_, plan) => ({ app, ids: (plan ?? chosen).map((letter) => letter.id) })}
      onDone=${reload} onClose=${() => setAction(null)} />`
    }
  <//>`;
}
