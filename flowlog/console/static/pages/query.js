// SQL over topics and tables. A link fills the box, but only the user runs a query.

import { Button, Card, Command, Page } from "../components/basics.js";
import { Empty, Failure, Loading, Notice } from "../components/states.js";
import { Table } from "../components/table.js";
import { ask } from "../lib/api.js";
import * as format from "../lib/format.js";
import { setQuery } from "../lib/router.js";
import { html, useEffect, useRef, useState } from "../lib/ui.js";

const NUMBER = /^(U?(TINY|SMALL|BIG|HUGE)?INT(EGER)?|FLOAT|DOUBLE|DECIMAL\(.*\))$/;

function Answer({ answer }) {
  const columns = answer.columns.map(({ name, type }, at) => ({
    title: name,
    hint: type,
    number: NUMBER.test(type),
    cell: (row) =>
      row[at] === null ? html`<i class="muted">null</i>` : html`<div class="cell mono">${row[at]}</div>`,
  }));
  const count = format.plural(answer.rows.length, "row");
  const read = answer.read_count > 0 && `; ${format.count(answer.read_count)} read`;
  return html`${answer.warnings.map((text) => html`<${Notice} tone="warn">${format.sentence(text)}<//>`)}
    ${
      answer.is_cut &&
      html`<${Notice} tone="warn">The result is cut short. This command gives all of it:
        <${Command} text=${answer.command} /><//>`
    }
    <${Card}>
      <div class="answer">
        <${Table} columns=${columns} rows=${answer.rows} empty=${html`<${Empty} title="No rows" />`} />
      </div>
      <footer class="card-foot"><span>${count}${read}</span></footer>
    <//>`;
}

export function QueryPage({ query }) {
  const box = useRef();
  const running = useRef(null);
  const [state, setState] = useState({});

  function stop() {
    running.current?.abort();
    running.current = null;
  }
  useEffect(() => stop, []);
  useEffect(() => {
    if (running.current?.sql === query.sql) return;
    stop();
    setState({});
    box.current.value = query.sql ?? "";
  }, [query.sql]);

  async function run() {
    const sql = box.current.value;
    if (!sql.trim()) return;
    stop();
    const mine = (running.current = Object.assign(new AbortController(), { sql }));
    setQuery({ sql });
    setState({ isBusy: true });
    const outcome = await ask("query", { sql }, mine.signal).then(
      (answer) => ({ answer }),
      (error) => ({ error }),
    );
    if (!mine.signal.aborted) setState(outcome);
  }

  function cancel() {
    running.current?.abort();
    setState({ isCancelled: true });
  }

  function onKeyDown(event) {
    if (event.key !== "Enter" || !(event.ctrlKey || event.metaKey)) return;
    event.preventDefault();
    run();
  }

  return html`<${Page} title="Query">
    <${Card}>
      <div class="toolbar">
        <textarea ref=${box} class="sql" rows="5" aria-label="SQL" spellcheck=${false}
          placeholder="select count(*) from clicks" onKeyDown=${onKeyDown} />
        <${Button} tone="primary" icon="play" disabled=${state.isBusy} onClick=${run}>Run<//>
        ${state.isBusy && html`<${Button} icon="x" onClick=${cancel}>Cancel<//>`}
        <span class="muted">Ctrl+Enter runs it. <code>show tables</code> lists what you can read.</span>
      </div>
    <//>
    ${state.isBusy && html`<${Loading} />`}
    ${state.isCancelled && html`<${Notice}>The query was cancelled.<//>`}
    ${state.error && html`<div class="sql-error"><${Failure} error=${state.error} /></div>`}
    ${state.answer && html`<${Answer} answer=${state.answer} />`}
  <//>`;
}
