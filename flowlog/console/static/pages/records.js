// A topic's records: a search by time, offset and text, or a live tail.

import { Button, Card, Check, Select } from "../components/basics.js";
import { download, RecordDetail } from "../components/record.js";
import { Empty, Failure, FeedBar, Loading, Notice } from "../components/states.js";
import { Search, Table } from "../components/table.js";
import { Preview } from "../components/values.js";
import { get, useFeed } from "../lib/api.js";
import * as format from "../lib/format.js";
import { parseExactly } from "../lib/json.js";
import { setQuery } from "../lib/router.js";
import { html, useEffect, useRef, useState } from "../lib/ui.js";

const TAIL_ROWS = 200;
const STARTS = [
  ["", "Newest"],
  ["oldest", "Oldest"],
  ["time", "From a time"],
  ["offset", "From an offset"],
  ["live", "Live tail"],
];

const COLUMNS = [
  {
    title: "Timestamp",
    optional: true,
    cell: (one) => html`<span class="nowrap">${format.time(one.timestamp_ms, { exact: true })}</span>`,
  },
  { title: "Partition", number: true, optional: true, cell: (one) => one.partition },
  { title: "Offset", number: true, cell: (one) => one.offset },
  { title: "Key", cell: (one) => html`<div class="key"><${Preview} field=${one.key} /></div>` },
  { title: "Value", grow: true, cell: (one) => html`<${Preview} field=${one.value} missing="tombstone" />` },
];

function RecordTable({ topic, records, empty, summary, children }) {
  const [error, setError] = useState(null);
  return html`${error && html`<${Failure} error=${error} />`}
    <${Table} columns=${COLUMNS} rows=${records} rowKey=${(one) => `${one.partition}:${one.offset}`}
      detail=${(one) => html`<${RecordDetail} record=${one} />`} empty=${empty} />
    <footer class="card-foot">
      <span>${summary}</span>
      <span class="row">
        <${Button} icon="download" label="Download as JSON lines" disabled=${records.length === 0}
          onClick=${() => download(topic, records).then(() => setError(null), setError)} />
        ${children}
      </span>
    </footer>`;
}

function Offline({ partitions }) {
  return (
    partitions?.length > 0 &&
    html`<${Notice} tone="warn">These partitions have no leader, and are left out: ${partitions.join(", ")}.<//>`
  );
}

function Found({ filter, start, turn }) {
  const [state, setState] = useState({ records: [], scanned: 0, isBusy: true });
  const latest = useRef(0);

  async function load(before) {
    const mine = ++latest.current;
    setState({ ...before, isBusy: true, error: null });
    try {
      const page = await get("records", { ...filter, start, cursor: before.next });
      const records = [...before.records, ...page.records];
      const offline = before.offline ?? page.offline; // A cursor has only the partitions of the first page.
      if (mine === latest.current) setState({ ...page, records, offline, scanned: before.scanned + page.scanned });
    } catch (error) {
      if (mine === latest.current) setState({ ...before, isBusy: false, error });
    }
  }
  const reload = () => load({ records: [], scanned: 0 });
  useEffect(() => void reload(), [turn]);

  const { records, next, isBusy, error } = state;
  const title = next ? "Nothing found so far" : filter.text ? "No record matches" : "No records here";
  const empty = isBusy
    ? html`<${Loading} />`
    : !error && html`<${Empty} icon=${filter.text ? "search" : "inbox"} title=${title} />`;
  const searched = filter.text ? `; ${format.count(state.scanned)} read` : "";
  const held =
    state.held_back > 0 ? `; open transactions hold back ${format.plural(state.held_back, "offset")}` : "";
  return html`${error && html`<${Failure} error=${error} retry=${() => load(state)} />`}
    <${Offline} partitions=${state.offline} />
    <${RecordTable} topic=${filter.topic} records=${records} empty=${empty}
      summary="${format.plural(records.length, "record")}${searched}${held}">
      <${Button} icon="refresh-cw" label="Refresh" onClick=${reload} />
      ${
        next &&
        html`<${Button} aria-busy=${isBusy} onClick=${() => isBusy || load(state)}>
        ${filter.text ? "Search further" : "Load more"}<//>`
      }
    <//>`;
}

function Tail({ filter }) {
  const [isOn, setOn] = useState(true);
  const [{ records, skipped, offline }, setState] = useState({ records: [], skipped: 0 });
  const feed = useFeed("records/tail", filter, isOn, {
    records(text) {
      const news = parseExactly(text);
      setState((old) => ({
        ...news,
        records: [...news.records, ...old.records].slice(0, TAIL_ROWS),
        skipped: old.skipped + news.skipped,
      }));
    },
  });
  const note = skipped > 0 && `${format.plural(skipped, "offset")} came too fast to show`;
  return html`<${FeedBar} feed=${feed} isOn=${isOn} setOn=${setOn} note=${note} />
    <${Offline} partitions=${offline} />
    <${RecordTable} topic=${filter.topic} records=${records} summary="The last ${TAIL_ROWS} records are kept"
      empty=${html`<${Empty} title="No new records yet">They appear here as they are written.<//>`} />`;
}

/** The URL has `from`, and for a time or an offset `at`. A time is in ms, so a link means the same anywhere. */
export function Records({ topic, query, turn }) {
  const { from = "", at = "" } = query;
  const filter = {
    topic: topic.name,
    partition: query.partition,
    text: query.text,
    uncommitted: query.uncommitted,
  };
  const start =
    { "": "", time: at ? `@${new Date(Number(at)).toJSON()}` : "start", offset: at || "start" }[from] ??
    "start";
  const partitions = topic.partitions.map((one) => [one.partition, `Partition ${one.partition}`]);
  const choose = (next) =>
    setQuery({ from: next, at: next === "time" ? Math.floor(Date.now() / 60_000 - 15) * 60_000 : null });
  const key = JSON.stringify([filter, start]);
  return html`<${Card}>
    <div class="toolbar">
      <${Search} name="text" query=${query} label="Search keys, values and headers" />
      <${Select} aria-label="Start" options=${STARTS} value=${from} onChange=${choose} />
      ${
        from === "time" &&
        html`<input type="datetime-local" step="1" aria-label="Time"
          defaultValue=${at && format.time(Number(at)).replace(" ", "T")}
        onChange=${(event) => event.target.value && setQuery({ at: new Date(event.target.value).getTime() })} />`
      }
      ${
        from === "offset" &&
        html`<input type="number" min="0" aria-label="Offset" placeholder="Offset" defaultValue=${at}
        onChange=${(event) => setQuery({ at: event.target.value })} />`
      }
      ${
        partitions.length > 1 &&
        html`<${Select} aria-label="Partition" options=${[["", "All partitions"], ...partitions]}
          value=${query.partition ?? ""}
        onChange=${(partition) => setQuery({ partition })} />`
      }
      <${Check} label="Uncommitted too" checked=${Boolean(query.uncommitted)}
        onChange=${(uncommitted) => setQuery({ uncommitted })} />
    </div>
    ${
      from === "live"
        ? html`<${Tail} key=${key} filter=${filter} />`
        : html`<${Found} key=${key} filter=${filter} start=${start} turn=${turn} />`
    }
  <//>`;
}
