// One app: its topology and steps, tasks, workers, errors and dead letters.

import { Badge, Card, Link, Meter, Page, State, Stats, Tabs, Waited } from "../components/basics.js";
import { Topology } from "../components/graph.js";
import { Part } from "../components/part.js";
import { RecordLink } from "../components/record.js";
import { Empty, Failure, Loaded, Notice } from "../components/states.js";
import { Table } from "../components/table.js";
import { Value } from "../components/values.js";
import { useApi } from "../lib/api.js";
import * as format from "../lib/format.js";
import { html } from "../lib/ui.js";
import { LagCharts, LagNotice } from "./group.js";
import { Letters } from "./letters.js";
import { Operations } from "./operations.js";

const LETTERS_MS = 30_000; // Each request reads all letters.
const TOTALS = "Totals count since the living workers started";

const words = (name) => name.replaceAll("_", " ");
const isViewsInput = (activity, name) => name === activity.graph.views_task?.topic;
const stepName = (activity, name) => (isViewsInput(activity, name) ? "input of the gathered views" : name);

function NoReport({ app }) {
  if (app.activity.problem) return html`<${Failure} error=${{ message: app.activity.problem }} />`;
  const problems = [...new Set(app.activity.workers.map((worker) => worker.problem))];
  return html`<${Card}>
    <${Empty} icon="workflow" title=${problems.length ? "No worker answers" : "No worker is running"}>
      ${problems.length ? `${format.sentence(problems.join("; "))}.` : "Its workers report the topology, tasks and errors."}
    <//>
  <//>`;
}

function Busiest({ activity }) {
  const step = activity.steps.find((one) => one.name === activity.busiest_step);
  if (!activity.steps.some((one) => one.busy_share != null)) {
    return html`<${Notice} tone="plain" icon="flame">Measuring the steps…<//>`;
  }
  if (!step) return html`<${Notice} tone="plain" icon="flame">No step takes much of the time.<//>`;
  const each = step.record_s && `, and ${format.duration(step.record_s)} for each record`;
  return html`<${Notice} tone=${step.busy_share >= 0.5 ? "warn" : "info"} icon="flame">
    The busiest step is <strong class="busiest-step">${stepName(activity, step.name)}</strong>.
    ${" "}It takes ${format.percent(step.busy_share)} of the time${each}.
  <//>`;
}

function Steps({ app, openLetters }) {
  const { activity } = app;
  if (activity.graph.topics.length === 0) return html`<${NoReport} app=${app} />`;
  const topology = html`<${Card}><${Topology} activity=${activity} flows=${app.topic_flows} sinkLags=${app.sink_lags} /><//>`;
  if (activity.steps.length + activity.graph.steps.length === 0) return topology;
  const kinds = new Map(activity.graph.steps.map((step) => [step.name, step.kind]));
  const rows = activity.steps.toSorted((one, other) => kinds.has(other.name) - kinds.has(one.name));
  const leftOut = (step) =>
    Object.entries({ ...step.outcomes, open_dead_letters: openLetters?.get(step.name) }).filter(
      ([name, count]) => count > 0 && name !== "processed" && !(openLetters && name === "dead_letters"),
    );
  const columns = [
    { title: "Step", grow: true, cell: (step) => html`<b>${stepName(activity, step.name)}</b>` },
    {
      title: "Kind",
      optional: true,
      cell: (step) =>
        html`<${Badge}>${kinds.get(step.name) ?? (isViewsInput(activity, step.name) ? "read commit batches" : "read topic")}<//>`,
    },
    {
      title: "Left out",
      optional: true,
      cell: (step) =>
        leftOut(step).map(
          ([name, count]) => html`<${Badge} tone="warn">${words(name)} ${format.count(count)}<//>`,
        ),
    },
    {
      title: "Records",
      number: true,
      optional: true,
      hint: TOTALS,
      cell: (step) => format.count(step.outcomes.processed),
    },
    { title: "Rate", number: true, cell: (step) => format.rate(step.rates.processed) },
    {
      title: "Per record",
      number: true,
      optional: true,
      cell: (step) => format.duration(step.record_s || null),
    },
    {
      title: "Busy",
      number: true,
      cell: (step) =>
        html`<${Meter} share=${step.busy_share} tone=${step.name === activity.busiest_step && "warn"} />`,
    },
  ];
  return html`<${Busiest} activity=${activity} />
    ${topology}
    <${Card} title="Steps" note=${TOTALS}><${Table} columns=${columns} rows=${rows} /><//>
    <${Calls} calls=${activity.calls} />
    ${(activity.graph.views ?? []).map((view) => html`<${View} view=${view} />`)}`;
}

const BOUND_COLUMNS = [
  { title: "Store", cell: ([name]) => html`<b>${name}</b>` },
  { title: "Keeps", grow: true, cell: ([, bound]) => bound },
];

function gathering({ is_gathered, why_not_gathered, flaw }) {
  const plan = is_gathered ? "Gathered in one task." : `Not gathered: ${why_not_gathered}.`;
  const reason = flaw === why_not_gathered ? "" : `: ${flaw}`;
  return flaw ? `${plan} It may show rows that were never true${reason}.` : plan;
}

function View({ view }) {
  const bounds = Object.entries(view.bounds);
  return html`<${Card} title=${`View ${view.name}`} note=${gathering(view)}>
    <pre class="block">${view.plan}</pre>
    ${bounds.length > 0 && html`<${Table} columns=${BOUND_COLUMNS} rows=${bounds} />`}
  <//>`;
}

function progressOf(task) {
  if (task.state !== "restoring")
    return task.waits_for
      ? `Waits for ${task.waits_for}`
      : html`<span class="muted">Waits for nothing</span>`;
  const total = task.restored + task.remaining;
  return html`<span class="row"><${Meter} share=${total ? task.restored / total : 0} />
    ${format.count(task.remaining)} records to restore</span>`;
}

function TimeNotice({ tasks }) {
  const [task] = tasks.filter((one) => one.held_by?.length).sort((a, b) => b.held_s - a.held_s);
  if (!task || (task.behind_s ?? Infinity) < 1) return null;
  const behind = task.behind_s == null ? "" : `, and is ${format.duration(task.behind_s)} behind the other input`;
  return html`<${Notice} tone=${task.held_s > 60 && !(task.behind_s < 60) ? "warn" : undefined}>
    Time has waited for <b>${task.held_by.join(", ")}</b> for ${format.duration(task.held_s)}${behind}.
  <//>`;
}

function FlawedViews({ views = [] }) {
  return views
    .filter((view) => view.hint)
    .map(
      (view) => html`<${Notice} tone="warn">
        The view <b>${view.name}</b> may show rows that were never true, because ${view.flaw}.
        ${" "}${format.sentence(view.hint)}${view.command ? html`: <code>${view.command}</code>` : "."}
      <//>`,
    );
}

function SourceNotice({ tasks }) {
  const task = tasks.find((one) => one.wait_reason === "source");
  return task ? html`<${Notice} tone="warn">The views' task waits for ${task.waits_for}.<//>` : null;
}

function Pauses({ calls = [] }) {
  return calls
    .filter((step) => step.pause_s > 0)
    .map(
      (step) => html`<${Notice} tone="warn">
        The step <b>${step.step}</b> is paused for another ${format.duration(step.pause_s)}: <code>${step.pause_reason}</code>
      <//>`,
    );
}

const CALL_COLUMNS = [
  { title: "Step", grow: true, cell: (step) => html`<b>${step.step}</b>` },
  { title: "Waiting", number: true, hint: "Records that it has read and not finished", cell: (step) => format.count(step.waiting) },
  { title: "Longest wait", number: true, optional: true, cell: (step) => format.duration(step.waited_s || null) },
  { title: "Oldest call", number: true, cell: (step) => format.duration(step.oldest_call_s) },
];

function Calls({ calls = [] }) {
  return calls.length > 0 && html`<${Card} title="Open calls"><${Table} columns=${CALL_COLUMNS} rows=${calls} /><//>`;
}

const TASK_COLUMNS = [
  { title: "Task", cell: (task) => html`<code class="nowrap">${task.id}</code>` },
  { title: "State", cell: (task) => html`<${State} of=${task.state} />` },
  {
    title: "Reads",
    optional: true,
    cell: (task) => task.topics.map((topic) => html`<div><${Link} to=${["topics", topic]} /></div>`),
  },
  { title: "Progress", grow: true, cell: progressOf },
  { title: "Records", number: true, optional: true, cell: (task) => format.count(task.records) },
  { title: "Stream time", number: true, optional: true, cell: (task) => format.time(task.stream_time_ms) },
  { title: "Worker", optional: true, cell: (task) => html`<code class="nowrap">${task.worker}</code>` },
];

function workerState({ status, report }) {
  if (report) return report.unready_reason ? "not ready" : "running";
  return status === "no_http" ? "no HTTP port" : status;
}

const ofReport = (title, show) => ({
  title,
  number: true,
  optional: true,
  cell: ({ report }) => (report ? show(report) : format.UNKNOWN),
});
const WORKER_COLUMNS = [
  {
    title: "Worker",
    grow: true,
    cell: (worker) =>
      html`<code>${worker.address.split("#")[0] || worker.host}</code><p class="note">
        ${worker.problem || worker.report?.unready_reason}</p>`,
  },
  { title: "State", cell: (worker) => html`<${State} of=${workerState(worker)} />` },
  ofReport("flowlog version", (report) => report.flowlog_version),
  ofReport("Up for", (report) => format.duration(report.uptime_s)),
  ofReport("Tasks", (report) => report.tasks.length),
  ofReport("Standbys", (report) => report.standbys),
  ofReport("Commit time", (report) =>
    format.duration(report.commits ? report.commit_s / report.commits : null),
  ),
  ofReport("Rebalances", (report) => format.count(report.rebalances)),
  ofReport("Rollbacks", (report) => format.count(report.rollbacks)),
  { title: "Busy", number: true, cell: (worker) => html`<${Meter} share=${worker.busy_share} />` },
];

const CONNECTOR_COLUMNS = [
  {
    title: "Connector",
    grow: true,
    cell: (one) =>
      html`<b>${one.name}</b><p class="note">${one.description}</p>${one.error && html`<code class="preview">${one.error}</code>`}`,
  },
  { title: "Kind", optional: true, cell: (one) => html`<${Badge}>${one.kind}, ${words(one.guarantee)}<//>` },
  { title: "State", cell: (one) => html`<${State} of=${one.state} />` },
  { title: "Topic", optional: true, cell: (one) => html`<${Link} to=${["topics", one.topic]} />` },
  { title: "Records", number: true, optional: true, cell: (one) => format.count(one.records) },
  { title: "Rate", number: true, cell: (one) => format.rate(one.rate) },
  { title: "Bad rows", number: true, optional: true, cell: (one) => format.count(one.skipped + one.dead_letters) },
];

function Connectors({ app }) {
  const lag = (one) =>
    one.group in app.sink_lags &&
    html`<${Link} to=${["groups", one.group]}>${format.count(app.sink_lags[one.group])}<//>`;
  const columns = [...CONNECTOR_COLUMNS, { title: "Lag", number: true, cell: lag }];
  const rows = app.activity.connectors;
  return rows.length > 0 && html`<${Card} title="Connectors" note=${TOTALS}><${Table} columns=${columns} rows=${rows} /><//>`;
}

const ERROR_COLUMNS = [
  {
    title: "Time",
    optional: true,
    cell: (error) => html`<span class="nowrap">${format.time(error.at_ms)}</span>`,
  },
  { title: "Step", cell: (error) => html`<b class="nowrap">${error.step}</b>` },
  { title: "Error", grow: true, cell: (error) => html`<code class="preview">${error.error}</code>` },
  { title: "Outcome", optional: true, cell: (error) => html`<${State} of=${words(error.outcome)} />` },
];

function errorDetail(error) {
  const field = (text) => (text == null ? null : { text });
  return html`<div class="stack">
    <pre class="block">${error.error}${error.place && `\nat ${error.place}`}</pre>
    <div class="key-value">
      <${Value} title="Key" field=${field(error.key)} missing="no key" />
        <${Value} title="Value" field=${field(error.value)} />
    </div>
    ${error.offset != null && html`<p class="muted">The whole record: <${RecordLink} ...${error} /></p>`}
  </div>`;
}

function App({ app, query }) {
  const { workers, errors } = app.activity;
  const letters = useApi("letters", { app: app.name, limit: 1 }, { everyMs: LETTERS_MS });
  const openLetters = letters.data && new Map(letters.data.open_by_step);
  const tasks = workers.flatMap(
    (worker) => worker.report?.tasks.map((task) => ({ ...task, worker: worker.address.split("#")[0] })) ?? [],
  );
  const silent = workers.filter((worker) => !worker.report).length;
  const table = (props, title) =>
    silent === workers.length && props.rows.length === 0
      ? html`<${NoReport} app=${app} />`
      : html`<${Card}><${Table} ...${props} empty=${html`<${Empty} icon="circle-check" title=${title} />`} /><//>`;
  const errorKey = (error) =>
    JSON.stringify([error.at_ms, error.step, error.topic, error.partition, error.offset]);
  return html`<${Stats} items=${[
    ["Input", format.rate(app.rate)],
    ["Lag", format.count(app.lag && app.lag - app.waiting_parcels)],
    app.waiting_parcels != null && ["Batches for views", format.count(app.waiting_parcels)],
    ...(app.waiting ? [["Waiting for calls", format.count(app.waiting)]] : []),
    ["Behind", html`<${Waited} of=${app} />`],
    ["Workers", format.count(app.worker_count)],
    ["Tasks", silent === workers.length ? format.UNKNOWN : tasks.length],
    ["Tables", silent === workers.length ? format.UNKNOWN : app.activity.graph.tables.length],
  ]} />
    <${LagNotice} by=${app} />
    <${Part} key=${app.name}><${Operations} app=${app.name} /><//>
    ${
      silent > 0 &&
      silent < workers.length &&
      html`<${Notice} tone="warn">These numbers leave out ${format.plural(silent, "worker")} without a report.<//>`
    }
    <${TimeNotice} tasks=${tasks} />
    <${SourceNotice} tasks=${tasks} />
    <${FlawedViews} views=${app.activity.graph.views} />
    <${Pauses} calls=${app.activity.calls} />
    <${Tabs} path=${["apps", app.name]} current=${query.tab} tabs=${[
      { id: "topology", title: "Topology", show: () => html`<${Steps} app=${app} openLetters=${openLetters} /><${Connectors} app=${app} />` },
      {
        id: "tasks",
        title: "Tasks",
        show: () => table({ columns: TASK_COLUMNS, rows: tasks }, "No tasks yet"),
      },
      { id: "workers", title: "Workers", show: () => table({ columns: WORKER_COLUMNS, rows: workers }) },
      {
        id: "lag",
        title: "Lag",
        show: () =>
          html`<${LagCharts} group=${app} /><p><${Link} to=${["groups", app.name]}>Lag by partition<//></p>`,
      },
      {
        id: "errors",
        title: "Errors",
        count: errors.length,
        show: () =>
          table(
            { columns: ERROR_COLUMNS, rows: errors, rowKey: errorKey, detail: errorDetail },
            "No step has failed since the living workers started",
          ),
      },
      {
        id: "letters",
        title: "Dead letters",
        count: letters.data?.total,
        show: () => html`<${Letters} app=${app.name} query=${query} onChange=${letters.reload} />`,
      },
    ]} />`;
}

export function AppPage({ names: [name], query }) {
  const app = useApi("app", { name });
  return html`<${Page} title=${name} parents=${[["Apps", ["apps"]]]}
    badges=${app.data && html`<${State} of=${app.data.state} />`}>
    <${Loaded} from=${app}>${(data) => html`<${App} app=${data} query=${query} />`}<//>
  <//>`;
}
