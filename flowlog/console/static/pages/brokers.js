// Brokers, the replicas on them, and the metadata quorum. Also the page of one broker.

import { Badge, Card, Link, Meter, Page, State, Stats, Tabs } from "../components/basics.js";
import { Settings } from "../components/settings.js";
import { Empty, Loaded, Notice } from "../components/states.js";
import { Pager, Search, Table } from "../components/table.js";
import { useApi } from "../lib/api.js";
import * as format from "../lib/format.js";
import { href } from "../lib/router.js";
import { html } from "../lib/ui.js";

/** The brokers that hold a partition. */
export function Replicas({ of: { leader, replicas, in_sync } }) {
  const roleOf = (node) => (node === leader ? "leader" : in_sync.includes(node) ? "in sync" : "out of sync");
  return html`<span class="row tight">
    ${replicas.map(
      (node) => html`<a class="replica ${roleOf(node).replaceAll(" ", "-")}" href=${href(["brokers", node])}
        title="Broker ${node}: ${roleOf(node)}" aria-label="Broker ${node}: ${roleOf(node)}">${node}</a>`,
    )}
    ${leader == null && html`<${State} of="offline" />`}
  </span>`;
}

function stateOf({ leader, replicas, in_sync, is_moving }) {
  if (leader == null) return "offline";
  if (is_moving) return "moving";
  return in_sync.length < replicas.length ? "under-replicated" : "in sync";
}

const brokerBadges = (broker) => html`<${State} of=${broker.state} />
  ${broker.is_controller && html`<${Badge} tone="info">controller<//>`}`;

const BROKER_COLUMNS = [
  {
    title: "Broker",
    grow: true,
    cell: (broker) =>
      html`<span class="row"><${Link} to=${["brokers", broker.id]}>Broker ${broker.id}<//>
        ${brokerBadges(broker)}</span>`,
  },
  {
    title: "Address",
    optional: true,
    cell: (broker) => html`<code class="nowrap">${broker.address ?? format.UNKNOWN}</code>`,
  },
  {
    title: "Version",
    hint: "Apache Kafka does not report its version",
    optional: true,
    cell: (broker) => html`<span class="nowrap">${broker.version ?? format.UNKNOWN}</span>`,
  },
  { title: "Rack", optional: true, cell: (broker) => broker.rack ?? format.UNKNOWN },
  { title: "Leads", number: true, cell: (broker) => format.count(broker.leaders) },
  { title: "Replicas", number: true, cell: (broker) => format.count(broker.replicas) },
  {
    title: "Out of sync",
    number: true,
    optional: true,
    cell: (broker) =>
      html`<span class=${broker.out_of_sync ? "warn" : ""}>${format.count(broker.out_of_sync)}</span>`,
  },
];
const QUORUM_COLUMNS = [
  {
    title: "Node",
    grow: true,
    cell: (one) =>
      html`<span class="row"><b>Node ${one.id}</b><${State} of=${one.is_away ? "down" : "up"} /></span>`,
  },
  {
    title: "Role",
    cell: (one) => html`<${Badge} tone=${one.role === "leader" ? "info" : "plain"}>${one.role}<//>`,
  },
  { title: "Log end", number: true, optional: true, cell: (one) => format.count(one.end_offset) },
  { title: "Lag", number: true, cell: (one) => format.count(one.lag) },
  {
    title: "Since last fetch",
    number: true,
    optional: true,
    cell: (one) => format.duration(one.role === "leader" ? null : one.silent_seconds),
  },
];
const REPLICA_COLUMNS = [
  {
    title: "Topic",
    grow: true,
    cell: (one) => html`<${Link} to=${["topics", one.topic]} query=${{ tab: "partitions" }} />`,
  },
  { title: "Partition", number: true, cell: (one) => one.partition },
  {
    title: "Replicas",
    hint: "The leader is filled in",
    cell: (one) => html`<div class="nowrap"><${Replicas} of=${one} /></div>`,
  },
  {
    title: "State",
    optional: true,
    cell: (one) => html`<${State} of=${stateOf(one)} />`,
  },
];
const FOLDER_COLUMNS = [
  {
    title: "Path",
    grow: true,
    cell: (one) => html`<code>${one.path}</code> ${one.is_offline && html`<${State} of="offline" />`}`,
  },
  { title: "Free", number: true, cell: (one) => format.bytes(one.free_bytes) },
  {
    title: "Disk used",
    number: true,
    cell: ({ free_bytes: free, total_bytes: total }) =>
      html`<${Meter} share=${total ? 1 - free / total : null} tone=${free < total * 0.15 && "warn"} />`,
  },
];

function ReplicaList({ broker, query }) {
  const replicas = useApi("replicas", { broker, search: query.search, offset: query.offset });
  return html`<${Card}>
    <div class="toolbar"><${Search} query=${query} label="Search topics" /></div>
    <${Loaded} from=${replicas}>
      ${(page) => html`<${Table} columns=${REPLICA_COLUMNS} rows=${page.partitions}
        empty=${html`<${Empty} icon="layers" title="No partitions" />`} />
        <${Pager} page=${page} noun="partition" />`}
    <//>
  <//>`;
}

function Quorum({ cluster: { quorum, has_quorum } }) {
  const note = quorum && `epoch ${quorum.epoch}, ${format.count(quorum.high_watermark)} records committed`;
  const empty = has_quorum
    ? html`<${Empty} icon="triangle-alert" title="The quorum has no leader">
      A majority of the voters is unavailable.<//>`
    : html`<${Empty} icon="server" title="This cluster does not describe its quorum" />`;
  return html`<${Card} title="Metadata quorum" note=${note}>
    <${Table} columns=${QUORUM_COLUMNS} rows=${quorum?.members ?? []} empty=${empty} /><//>`;
}

export function BrokersPage({ query }) {
  const loaded = useApi("brokers");
  function show(cluster) {
    const up = cluster.brokers.filter((broker) => broker.state === "up").length;
    const overview = () =>
      html`<${Card}><${Table} columns=${BROKER_COLUMNS} rows=${cluster.brokers} /><//><${Quorum} cluster=${cluster} />`;
    return html`<${Stats} items=${[
      ["Brokers up", `${up} of ${cluster.brokers.length}`, up < cluster.brokers.length && "bad"],
      ["Controller", cluster.quorum ? `Node ${cluster.quorum.leader}` : format.UNKNOWN],
      ["Partitions", format.count(cluster.partition_count)],
      ["Offline", format.count(cluster.offline), cluster.offline > 0 && "bad"],
      ["Under-replicated", format.count(cluster.under_replicated), cluster.under_replicated > 0 && "warn"],
      ["Moving", format.count(cluster.moving)],
    ]} />
      <${Tabs} path=${["brokers"]} current=${query.tab} tabs=${[
        { id: "brokers", title: "Brokers and quorum", show: overview },
        { id: "replicas", title: "Replicas", show: () => html`<${ReplicaList} query=${query} />` },
      ]} />`;
  }
  const id = loaded.data?.cluster_id;
  return html`<${Page} title="Brokers" actions=${id && html`<span class="note">Cluster <code>${id}</code></span>`}>
    <${Loaded} from=${loaded}>${show}<//>
  <//>`;
}

export function BrokerPage({ names: [id], query }) {
  const loaded = useApi("broker", { id }, { everyMs: 10_000 });
  const show = (broker) => html`<${Stats} items=${[
    ["Address", broker.address ?? format.UNKNOWN],
    ["Version", broker.version ?? format.UNKNOWN],
    ["Leads", format.count(broker.leaders)],
    ["Replicas", format.count(broker.replicas)],
    ["Out of sync", format.count(broker.out_of_sync), broker.out_of_sync > 0 && "warn"],
  ]} />
    ${broker.refusals.map((text) => html`<${Notice} tone="warn">${format.sentence(text)}<//>`)}
    ${
      broker.directories?.length > 0 &&
      html`<${Card} title="Data directories">
      <${Table} columns=${FOLDER_COLUMNS} rows=${broker.directories} /><//>`
    }
    <${Tabs} path=${["brokers", id]} current=${query.tab} tabs=${[
      { id: "replicas", title: "Replicas", show: () => html`<${ReplicaList} broker=${id} query=${query} />` },
      broker.settings && {
        id: "settings",
        title: "Settings",
        show: () => html`<${Settings} settings=${broker.settings} query=${query} />`,
      },
    ]} />`;
  return html`<${Page} title="Broker ${id}" parents=${[["Brokers", ["brokers"]]]}
    badges=${loaded.data && brokerBadges(loaded.data)}>
    <${Loaded} from=${loaded}>${show}<//>
  <//>`;
}
