// Health in one sentence, rates, the largest lags, and open problems.

import { Card, Icon, Link, Page, State, Stats, Unread, Waited } from "../components/basics.js";
import { Chart, Sparkline } from "../components/chart.js";
import { chartNote, Rate, RateNote } from "../components/rates.js";
import { Empty, Loaded } from "../components/states.js";
import { Table } from "../components/table.js";
import { useApi } from "../lib/api.js";
import * as format from "../lib/format.js";
import { href } from "../lib/router.js";
import { html } from "../lib/ui.js";
import { BusiestStep, NoApps } from "./apps.js";
import { GroupLink } from "./groups.js";

const HEALTH = {
  ok: ["good", "circle-check"],
  warning: ["warn", "triangle-alert"],
  error: ["bad", "circle-alert"],
};
const trend = { title: "", optional: true, cell: (one) => html`<${Sparkline} values=${one.trend} />` };

const APP_COLUMNS = [
  { title: "App", grow: true, cell: (app) => html`<${Link} to=${["apps", app.name]} />` },
  { title: "State", cell: (app) => html`<${State} of=${app.state} />` },
  { title: "Busiest step", optional: true, cell: (app) => html`<${BusiestStep} app=${app} />` },
  { title: "Workers", number: true, optional: true, cell: (app) => format.count(app.worker_count) },
  { title: "Input", number: true, cell: (app) => format.rate(app.rate) },
  { title: "Behind", number: true, optional: true, cell: (app) => html`<${Waited} of=${app} />` },
];
const LAG_COLUMNS = [
  { title: "Group", grow: true, cell: (group) => html`<${GroupLink} group=${group} />` },
  trend,
  { title: "Lag", number: true, cell: (group) => html`<${Unread} of=${group} />` },
  { title: "Behind", number: true, cell: (group) => html`<${Waited} of=${group} />` },
];
const TOPIC_COLUMNS = [
  { title: "Topic", grow: true, cell: (topic) => html`<${Link} to=${["topics", topic.name]} />` },
  trend,
  { title: "Written", number: true, cell: (topic) => html`<${Rate} of=${topic} />` },
];

function Problem({ severity, text, detail, page, name }) {
  const link =
    page === "errors" ? href(["apps", name], { tab: "errors" }) : href(name ? [page, name] : [page]);
  const [tone, icon] = HEALTH[severity];
  return html`<li>
    <a href=${link}>
      <span class=${tone}><${Icon} name=${icon} /></span>
      <div><b>${text}</b><p>${detail}</p></div>
      <${Icon} name="chevron-right" />
    </a>
  </li>`;
}

/** What a failed refresh leaves of the last verdict. */
const UNKNOWN_HEALTH = { health: "error", verdict: "The cluster's health is not known.", problems: [] };

function Overview({ home }) {
  const [tone, icon] = HEALTH[home.health];
  const { times, written, read } = home.history;
  const last = (name) => ({ rate: home.history[name].at(-1), is_rate_bound: home.history[`${name}_is_bound`].at(-1) });
  const unknown = (title) => html`<${Empty} icon="triangle-alert" title=${title} />`;
  const noApps = home.group_count == null ? unknown("The apps are not known") : html`<${NoApps} />`;
  const allRead = home.apps.some((app) => app?.waiting)
    ? html`<${Empty} icon="workflow" title="All records are read, but some wait for calls" />`
    : html`<${Empty} icon="circle-check" title="No group is behind" />`;
  const noLags = home.knows_lags ? allRead : unknown("The lag of some groups is not known");
  const noRates = home.knows_rates
    ? html`<${Empty} icon="layers" title=${home.is_measuring ? "Measuring…" : "Nothing is being written"} />`
    : unknown("The rates are not known");
  return html`<section class="card health">
      <div class="verdict ${tone}"><span class="halo"><${Icon} name=${icon} /></span><h2>${home.verdict}</h2></div>
      ${
        home.problems.length > 0 &&
        html`<ul class="problems" aria-label="Open problems">
          ${home.problems.map((one) => html`<${Problem} ...${one} />`)}</ul>`
      }
    </section>
    <${Stats} items=${[
      ["Written", html`<${Rate} of=${last("written")} />`],
      ["Read by groups", html`<${Rate} of=${last("read")} />`],
      ["Brokers", format.count(home.broker_count)],
      ["Topics", format.count(home.topic_count)],
      ["Partitions", format.count(home.partition_count)],
      ["Groups", format.count(home.group_count)],
    ]} />
    <${Card} title="Throughput" note="${chartNote(home.history)} Internal topics are left out.">
      <${Chart} times=${times} show=${format.rate}
        series=${[
          { label: "Written", values: written },
          { label: "Read by groups", values: read },
        ]} />
    <//>
    <${Card} title="Apps"><${Table} columns=${APP_COLUMNS} rows=${home.apps} empty=${noApps} /><//>
    <div class="columns">
      <${Card} title="Largest lags">
        <${Table} columns=${LAG_COLUMNS} rows=${home.lags} empty=${noLags} />
      <//>
      <${Card} title="Busiest topics">
        <${Table} columns=${TOPIC_COLUMNS} rows=${home.topics} empty=${noRates} />
      <//>
    </div>
    <${RateNote} of=${[last("written"), last("read")]} />`;
}

export function HomePage() {
  const home = useApi("home");
  return html`<${Page} title="Home"><${Loaded} from=${home}>${(data) => html`<${Overview} home=${home.error ? { ...data, ...UNKNOWN_HEALTH } : data} />`}<//><//>`;
}
