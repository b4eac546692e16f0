// One record in full, the dialog that produces one, and downloads.

import { get, useApi } from "../lib/api.js";
import * as format from "../lib/format.js";
import { html, useState } from "../lib/ui.js";
import { Check, Field, Link, Select } from "./basics.js";
import { ChangeDialog, linesOf, Opens } from "./dialogs.js";
import { Failure, Loading } from "./states.js";
import { Table } from "./table.js";
import { Preview, Value } from "./values.js";

const placeOf = ({ topic, partition, offset }) => ({ topic, partition, offset });

export function RecordLink({ topic, partition, offset }) {
  return html`<${Link} to=${["topics", topic, partition, offset]}>${topic}-${partition}@${offset}<//>`;
}

const HEADER_COLUMNS = [
  { title: "Header", cell: (one) => html`<code class="header-name">${one.name}</code>` },
  {
    title: "Value",
    grow: true,
    cell: ({ value }) =>
      value?.text ? html`<code class="lines">${value.text}</code>` : html`<${Preview} field=${value} />`,
  },
];

/** A record of a list may be cut. Then the whole one is loaded. */
export function RecordDetail({ record: listed, keepsHeader = () => true }) {
  const whole = useApi(listed.is_cut ? "record" : null, placeOf(listed), { everyMs: 0 });
  const record = listed.is_cut ? whole.data : listed;
  if (!record)
    return whole.error
      ? html`<${Failure} error=${whole.error} retry=${whole.reload} />`
      : html`<${Loading} />`;
  const headers = record.headers.filter((one) => keepsHeader(one.name));
  return html`<div class="stack">
    <div class="key-value">
      <${Value} title="Key" field=${record.key} missing="no key" />
      <${Value} title="Value" field=${record.value} missing="tombstone" />
    </div>
    ${headers.length > 0 && html`<div class="card"><${Table} columns=${HEADER_COLUMNS} rows=${headers} /></div>`}
    <div class="row spread">
      <span class="muted">
        <${RecordLink} ...${placeOf(record)} /> · ${format.time(record.timestamp_ms, { exact: true })}</span>
      <${Opens} icon="send"
        dialog=${(close) => html`<${ProduceDialog} topic=${record.topic} from=${record} onClose=${close} />`}>
        Produce a copy
      <//>
    </div>
  </div>`;
}

/** A field as the API takes it, with the same bytes. */
const asSent = (field) => field && (field.base64 == null ? { text: field.text } : { base64: field.base64 });

/** Bytes that a form would change: it has only text, and only one kind of line break. */
const isFixed = (field) => field != null && (field.base64 != null || /[\r\0]/.test(field.text));
const fitsLine = ({ name, value }) =>
  value && !isFixed(value) && !/[=\r\n]/.test(name) && !value.text.includes("\n");

function parseHeader(line) {
  const [name, ...rest] = line.split("=");
  if (!name || rest.length === 0) throw new Error(`the header "${line}" is not NAME=VALUE`);
  return { name, value: { text: rest.join("=") } };
}

/** `from`: a record to begin with. Its parts that cannot be edited are copied as they are. */
export function ProduceDialog({ topic, from, partitionCount = 0, onDone, onClose }) {
  const [isTombstone, setTombstone] = useState(from?.value === null);
  const [partition, setPartition] = useState("");
  const headers = from?.headers ?? [];
  const fixed = {
    key: isFixed(from?.key) || from?.key?.text === "" || from?.key?.text?.includes("\n"),
    value: isFixed(from?.value),
    headers: !headers.every(fitsLine),
  };
  const body = (form) => ({
    topic: form.get("topic"),
    partition: partition === "" ? null : Number(partition),
    key: fixed.key ? asSent(from.key) : form.get("key") ? { text: form.get("key") } : null,
    value: isTombstone ? null : fixed.value ? asSent(from.value) : { text: form.get("value") },
    headers: fixed.headers
      ? headers.map(({ name, value }) => ({ name, value: asSent(value) }))
      : linesOf(form.get("headers")).map(parseHeader),
  });
  const input = (name, text, placeholder) =>
    fixed[name]
      ? { disabled: true, placeholder: "Copied byte for byte" }
      : { name, defaultValue: text, placeholder };
  const partitions = Array.from({ length: partitionCount }, (_, number) => [number, number]);
  const headerLines = headers.map(({ name, value }) => `${name}=${value?.text}`).join("\n");
  return html`<${ChangeDialog} title="Produce a record" verb="Produce" path="records/produce" body=${body}
    onDone=${onDone} onClose=${onClose}>
    <${Field} label="Key" wide><input class="mono" ...${input("key", from?.key?.text, "No key")} /><//>
    <${Field} label="Value" wide>
      <textarea rows="7" spellcheck=${false} disabled=${isTombstone} ...${input("value", from?.value?.text, "")} />
    <//>
    <${Field} label="Headers" wide>
      <textarea rows="2" spellcheck=${false} ...${input("headers", headerLines, "NAME=VALUE, one on each line")} />
    <//>
    <${Field} label="Topic"><input name="topic" required defaultValue=${topic} /><//>
    ${
      partitionCount > 1 &&
      html`<${Field} label="Partition">
      <${Select} options=${[["", "By key"], ...partitions]} value=${partition} onChange=${setPartition} />
    <//>`
    }
    <div class="wide"><${Check} label="Tombstone: a record without a value" checked=${isTombstone}
      onChange=${setTombstone} /></div>
  <//>`;
}

/** Save records as the JSON lines that `flowlog produce --format jsonl` reads. */
export async function download(topic, records) {
  const entry = (name, field) =>
    field?.base64 == null ? { [name]: field?.text ?? null } : { [`${name}_base64`]: field.base64 };
  const lines = [];
  for (const listed of records) {
    const record = listed.is_cut ? await get("record", placeOf(listed)) : listed;
    const headers = record.headers.map(({ name, value }) => ({ name, ...entry("value", value) }));
    // A number may be a string of digits; see parseExactly.
    const numbers = ["partition", "offset", "timestamp_ms"].map((name) => `"${name}":${record[name]}`);
    const content = JSON.stringify({ ...entry("key", record.key), ...entry("value", record.value), headers });
    lines.push(`{"topic":${JSON.stringify(record.topic)},${numbers.join(",")},${content.slice(1)}\n`);
  }
  const address = URL.createObjectURL(new Blob(lines, { type: "application/jsonl" }));
  Object.assign(document.createElement("a"), { href: address, download: `${topic}.jsonl` }).click();
  setTimeout(() => URL.revokeObjectURL(address), 60_000);
}
