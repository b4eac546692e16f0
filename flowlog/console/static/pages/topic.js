// One topic: its records, partitions, readers and settings. Also the page of one record.

import { Card, Page, State, Stats, Tabs, Unread, Waited } from "../components/basics.js";
import { Chart } from "../components/chart.js";
import { ChangeDialog, Opens } from "../components/dialogs.js";
import { ProduceDialog, RecordDetail } from "../components/record.js";
import { chartNote, Rate, RateNote } from "../components/rates.js";
import { Empty, Loaded, Loading, Notice } from "../components/states.js";
import { Table } from "../components/table.js";
import { useApi } from "../lib/api.js";
import * as format from "../lib/format.js";
import { navigate } from "../lib/router.js";
import { html, useState } from "../lib/ui.js";
import { Replicas } from "./brokers.js";
import { GroupLink } from "./groups.js";
import { Letters } from "./letters.js";
import { Records } from "./records.js";
import { TopicSettings } from "./topic-settings.js";
import { TopicBadges, UPPER_BOUND } from "./topics.js";

const recordsIn = (one) => (one.end_offset == null ? null : one.end_offset - one.start_offset);
const sum = (numbers) => (numbers.includes(null) ? null : numbers.reduce((total, one) => total + one, 0));

const PARTITION_COLUMNS = [
  { title: "Partition", cell: (one) => one.partition },
  { title: "Replicas", grow: true, cell: (one) => html`<${Replicas} of=${one} />` },
  { title: "Start", number: true, optional: true, cell: (one) => format.count(one.start_offset) },
  {
    title: "Stable",
    number: true,
    optional: true,
    hint: "Where the oldest open transaction begins; readers of committed records stop here",
    cell: (one) => format.count(one.stable_offset),
  },
  { title: "End", number: true, cell: (one) => format.count(one.end_offset) },
  {
    title: "Records",
    number: true,
    optional: true,
    hint: UPPER_BOUND,
    cell: (one) => format.count(recordsIn(one)),
  },
  { title: "Size", number: true, cell: (one) => format.bytes(one.size_bytes) },
];
const TIER_COLUMNS = [
  { title: "Partition", grow: true, cell: (one) => one.partition },
  {
    title: "Local start",
    number: true,
    optional: true,
    hint: "Earlier records are read from remote storage",
    cell: (one) => format.count(one.local_start_offset),
  },
  { title: "Remote end", number: true, optional: true, cell: (one) => format.count(one.remote_end_offset) },
  { title: "Remote size", number: true, cell: (one) => format.bytes(one.remote_bytes) },
  { title: "To upload", number: true, cell: (one) => format.bytes(one.pending_bytes) },
];
const GROUP_COLUMNS = [
  { title: "Group", grow: true, cell: (group) => html`<${GroupLink} group=${group} />` },
  { title: "State", optional: true, cell: (group) => html`<${State} of=${group.state} />` },
  { title: "Lag", number: true, cell: (group) => html`<${Unread} of=${group} />` },
  { title: "Behind", number: true, cell: (group) => html`<${Waited} of=${group} />` },
];

function Partitions({ topic: { history, partitions, tiers } }) {
  return html`<${Card} title="Throughput" note=${chartNote(history)}>
      <${Chart} times=${history.times} series=${[{ label: "Written", values: history.written }]} show=${format.rate} />
    <//>
    <${Card}><${Table} columns=${PARTITION_COLUMNS} rows=${partitions} /><//>
    ${tiers.length > 0 && html`<${Card} title="Remote storage"><${Table} columns=${TIER_COLUMNS} rows=${tiers} /><//>`}`;
}

function sizes({ partitions, tiers }) {
  const local = format.bytes(sum(partitions.map((one) => one.size_bytes)));
  if (!tiers.length) return [["Size", local]];
  const remote = tiers.length === partitions.length ? sum(tiers.map((one) => one.remote_bytes)) : null;
  return [
    ["Local size", local],
    ["Remote size", format.bytes(remote)],
  ];
}

function TierProblem({ topic }) {
  const failing = topic.tiers.find((one) => one.problem);
  return failing && html`<${Notice} tone="warn">Remote storage fails: ${failing.problem}<//>`;
}

function Readers({ topic: { groups, groups_problem: problem } }) {
  const empty = html`<${Empty} icon="users" title="No group has committed an offset here" />`;
  const notice = problem && html`<${Notice} tone="warn">${format.sentence(problem)}<//>`;
  if (!groups?.length && problem) return notice;
  if (!groups) return html`<${Loading} />`;
  return html`${notice}<${Card}><${Table} columns=${GROUP_COLUMNS} rows=${groups} empty=${empty} /><//>`;
}

export function TopicPage({ names: [name], query }) {
  const loaded = useApi("topic", { name });
  const [produced, setProduced] = useState(0);
  const produce = (
    close,
  ) => html`<${ProduceDialog} topic=${name} partitionCount=${loaded.data?.partition_count}
    onDone=${() => setProduced(produced + 1)} onClose=${close} />`;
  const remove = (
    close,
  ) => html`<${ChangeDialog} title="Delete the topic" verb="Delete" tone="danger" typed=${name}
    path="topics/delete" body=${() => ({ name })} onDone=${() => navigate(["topics"])} onClose=${close} />`;
  const actions =
    loaded.data &&
    html`<${Opens} icon="trash-2" dialog=${remove}>Delete<//>
      <${Opens} tone="primary" icon="send" dialog=${produce}>Produce<//>`;
  const show = (topic) => html`<${Stats} items=${[
    ["Written", html`<${Rate} of=${topic} />`],
    ["Records, at most", format.count(sum(topic.partitions.map(recordsIn)))],
    ...sizes(topic),
    ["Partitions", format.count(topic.partition_count)],
    ["Replicas", topic.replication_factor],
    ["Groups", format.count(topic.groups?.length)],
  ]} />
    <${TierProblem} topic=${topic} />
    <${RateNote} of=${[topic]} />`;
  const topic = loaded.data;
  const tabs = [
    topic && {
      id: "records",
      title: "Records",
      show: () => html`<${Records} topic=${topic} query=${query} turn=${produced} />`,
    },
    topic?.letters_of && {
      id: "letters",
      title: "Dead letters",
      show: () => html`<${Letters} app=${topic.letters_of} query=${query} />`,
    },
    topic && { id: "partitions", title: "Partitions", show: () => html`<${Partitions} topic=${topic} />` },
    topic && { id: "groups", title: "Groups", show: () => html`<${Readers} topic=${topic} />` },
    { id: "settings", title: "Settings", show: () => html`<${TopicSettings} name=${name} query=${query} />` },
  ];
  // The settings need no partition leader, so they are shown even if the offsets cannot be read.
  const hasTabs = topic || (loaded.error && loaded.error.code !== "TOPIC_NOT_FOUND");
  return html`<${Page} title=${name} parents=${[["Topics", ["topics"]]]} actions=${actions}
    badges=${loaded.data && html`<${TopicBadges} topic=${loaded.data} />`}>
    <${Loaded} from=${loaded}>${show}<//>
    ${hasTabs && html`<${Tabs} path=${["topics", name]} current=${query.tab} tabs=${tabs} />`}
  <//>`;
}

export function RecordPage({ names: [topic, partition, offset] }) {
  const record = useApi("record", { topic, partition, offset }, { everyMs: 0 });
  return html`<${Page} title="Partition ${partition}, offset ${offset}" parents=${[
    ["Topics", ["topics"]],
    [topic, ["topics", topic]],
  ]}>
    <${Loaded} from=${record}>${(data) => html`<${RecordDetail} record=${data} />`}<//>
  <//>`;
}
