// An app's topology. The boxes are HTML, so they can be links; only the edges are SVG.

import { Graph, layout } from "../vendor/dagre.js";
import { withViewsClosed } from "../lib/closed_views.js";
import * as format from "../lib/format.js";
import { href } from "../lib/router.js";
import { classes, html, useMemo, useRef, useState, useWidth } from "../lib/ui.js";
import { Button, Icon } from "./basics.js";
import { Rate, RateNote } from "./rates.js";

const REPARTITION = { width: 30, height: 30 };
const SCALE_MIN = 0.7;
const ZOOM_STEP = 1.25;
/** The first one that fits at its `scale` is used. */
const LAYOUTS = [
  { rankdir: "LR", ranksep: 56, scale: 0.9 },
  { rankdir: "LR", ranksep: 30, scale: SCALE_MIN },
  { rankdir: "TB", ranksep: 32, scale: 0 },
];

const boxOf = (name, height) => ({ width: Math.min(Math.max(138, 52 + name.length * 7.2), 250), height });

const idOf = (connector) => `${connector.kind}:${connector.name}`;
const rateOf = (flow) => (flow.read == null ? flow.written : { rate: flow.read });

function arrange(graph, connectors, rankdir, ranksep) {
  const drawing = new Graph();
  drawing.setGraph({ rankdir, nodesep: 20, ranksep, marginx: 24, marginy: 24 });
  for (const step of graph.steps) drawing.setNode(step.id, boxOf(step.name + (step.parts ? "  " : ""), 66));
  for (const one of connectors) drawing.setNode(idOf(one), boxOf(one.name, 66));
  for (const topic of graph.topics) {
    drawing.setNode(topic.id, topic.role === "repartition" ? { ...REPARTITION } : boxOf(topic.name, 48));
  }
  for (const edge of graph.edges) drawing.setEdge(edge.source, edge.target, {});
  layout(drawing);
  if (rankdir === "LR") alignColumns(drawing);
  return drawing;
}

/** Each box gets the width of its column, so that no edge bends beneath one. */
function alignColumns(drawing) {
  const boxes = drawing.nodes().map((id) => drawing.node(id));
  for (const box of boxes) {
    box.span = Math.max(...boxes.filter((other) => other.x === box.x).map((other) => other.width));
    if (box.width > REPARTITION.width) box.width = box.span;
  }
}

/** A curve from the side of one box to the side of the next, or along dagre's points in a cycle. */
function pathOf(drawing, edge) {
  const [from, to] = [drawing.node(edge.source), drawing.node(edge.target)];
  const { points } = drawing.edge(edge.source, edge.target);
  const [along, size] = drawing.graph().rankdir === "LR" ? ["x", "width"] : ["y", "height"];
  if (to[along] <= from[along]) return `M${points.map(({ x, y }) => `${x},${y}`).join("L")}`;
  const side = (box, length) => ({ x: box.x, y: box.y, [along]: box[along] + length / 2 });
  const stops = [
    ...[from[size], from.span ?? from[size]].map((length) => side(from, length)),
    ...points.slice(2, -2),
    ...[to.span ?? to[size], to[size]].map((length) => side(to, -length)),
  ].filter((stop, index, all) => index === 0 || stop[along] !== all[index - 1][along]);
  const curves = stops.slice(1).map((stop, index) => {
    const middle = (stop[along] + stops[index][along]) / 2;
    const handles = [{ ...stops[index], [along]: middle }, { ...stop, [along]: middle }, stop];
    return `C${handles.map(({ x, y }) => `${x},${y}`).join(" ")}`;
  });
  return `M${stops[0].x},${stops[0].y}${curves.join("")}`;
}

/** A closed view has the highest rate of its steps, and the sum of their times. */
function numbersOf(step, byName) {
  const parts = (step.parts ?? []).map((one) => byName.get(one.name)).filter(Boolean);
  if (parts.length === 0) return byName.get(step.name);
  const shares = parts.map((one) => one.busy_share).filter((share) => share != null);
  const rates = parts.map((one) => one.rates.processed).filter((rate) => rate != null);
  return {
    rates: { processed: rates.length > 0 ? Math.max(...rates) : null },
    busy_share: shares.length > 0 ? shares.reduce((sum, share) => sum + share) : null,
  };
}

function Step({ app, step, numbers, isBusiest, hasErrors, isTable, onOpen, style }) {
  const tag = onOpen ? "button" : isTable ? "a" : "div";
  const width = `${(numbers?.busy_share ?? 0) * 100}%`;
  return html`<${tag} class=${classes("node step", isBusiest && "busiest")} style=${style}
    href=${tag === "a" ? href(["tables", app, step.name]) : null} onClick=${onOpen}
    title="${step.name} (${step.kind})${onOpen ? ": show its steps" : ""}">
    <span class="node-title">
      <${Icon} name=${isBusiest ? "flame" : isTable ? "table-2" : "workflow"} /><b>${step.name}</b>
      ${hasErrors && html`<span class="bad" title="It has failed"><${Icon} name="circle-alert" /></span>`}
      ${onOpen && html`<${Icon} name="chevron-right" />`}
    </span>
    <span class="node-numbers">
      <span>${format.rate(numbers?.rates.processed)}</span><span>${format.percent(numbers?.busy_share)} busy</span>
    </span>
    <span class="track"><span class=${isBusiest ? "warn" : ""} style=${{ width }} /></span>
  <//>`;
}

function Topic({ topic, flow, style }) {
  const link = href(["topics", topic.name]);
  if (topic.role === "repartition") {
    const label = `${topic.name}: ${format.rate(flow.read)}`;
    return html`<a class="node repartition" style=${style} href=${link} title=${label} aria-label=${label}>
      <${Icon} name="arrow-left-right" />
    </a>`;
  }
  return html`<a class="node topic ${topic.role}" style=${style} href=${link} title=${topic.name}>
    <span class="node-title"><${Icon} name="layers" /><b>${topic.name}</b></span>
    <span class="node-numbers">
      <span><${Rate} of=${rateOf(flow)} /></span>
      <span>${flow.lag > 0 ? `lag ${format.short(flow.lag)}` : topic.role.replace("_", " ")}</span>
    </span>
  </a>`;
}

function Connector({ connector: { name, kind, description, state, error, rate }, lag, style }) {
  const isFailing = state === "retrying" || state === "failed";
  return html`<div class=${classes("node connector", kind, isFailing && "failing")} style=${style}
    title="${name}: ${error || description}">
    <span class="node-title"><${Icon} name=${isFailing ? "circle-alert" : "plug"} /><b>${name}</b></span>
    <span class="node-numbers"><span>${kind}</span><span class=${classes(isFailing && "bad")}>${state}</span></span>
    <span class="node-numbers"><span>${format.rate(rate)}</span><span>${lag > 0 && `lag ${format.short(lag)}`}</span></span>
  </div>`;
}

export function Topology({ activity, flows, sinkLags }) {
  const { app, connectors } = activity;
  const [opened, setOpened] = useState([]);
  const graph = withViewsClosed(activity.graph, opened);
  const frame = useRef();
  const room = useWidth(frame);
  const [zoom, setZoom] = useState(1);
  const drawings = useMemo(
    () => LAYOUTS.map((one) => arrange(graph, connectors, one.rankdir, one.ranksep)),
    [JSON.stringify(graph)],
  );
  const drawing = drawings.find((one, index) => one.graph().width * LAYOUTS[index].scale <= room);
  const { width, height } = drawing.graph();
  const scale = Math.max(SCALE_MIN, Math.min(1, room / width)) * zoom;

  const numbers = new Map(activity.steps.map((one) => [one.name, one]));
  const flowOf = new Map(flows.map((one) => [one.name, one]));
  const rates = new Map([
    ...graph.steps.map((one) => [one.id, numbersOf(one, numbers)?.rates.processed]),
    ...graph.topics.map((one) => [one.id, rateOf(flowOf.get(one.name)).rate]),
    ...connectors.map((one) => [idOf(one), one.rate]),
  ]);
  function place(id) {
    const box = drawing.node(id);
    const sides = {
      left: box.x - box.width / 2,
      top: box.y - box.height / 2,
      width: box.width,
      height: box.height,
    };
    return Object.fromEntries(Object.entries(sides).map(([name, pixels]) => [name, `${pixels}px`]));
  }

  return html`<div class="topology">
    <div class="canvas" ref=${frame}>
      ${
        room > 0 &&
        html`<div class="drawing" style=${{ width: `${width}px`, height: `${height}px`, zoom: scale }}>
        <svg width=${width} height=${height} aria-hidden="true">
          <marker id="arrow" viewBox="0 0 8 8" refX="7" refY="4" markerWidth="5" markerHeight="5" orient="auto">
            <path d="M0 0L8 4L0 8z" />
          </marker>
          ${graph.edges.map((edge) => {
            const isFlowing = !edge.is_lookup && rates.get(edge.source) > 0 && rates.get(edge.target) > 0;
            const names = classes("edge", edge.is_lookup && "lookup", isFlowing && "flowing");
            return html`<path class=${names} d=${pathOf(drawing, edge)} marker-end="url(#arrow)" />`;
          })}
        </svg>
        ${graph.topics.map(
          (one) => html`<${Topic} topic=${one} flow=${flowOf.get(one.name)} style=${place(one.id)} />`,
        )}
        ${connectors.map(
          (one) => html`<${Connector} connector=${one} lag=${sinkLags[one.group]} style=${place(idOf(one))} />`,
        )}
        ${graph.steps.map((one) => {
          const names = (one.parts ?? [one]).map((part) => part.name);
          return html`<${Step} app=${app} step=${one} numbers=${numbersOf(one, numbers)} style=${place(one.id)}
            isBusiest=${names.includes(activity.busiest_step)}
            hasErrors=${activity.errors.some((error) => names.includes(error.step))}
            isTable=${graph.tables.some((table) => table.name === one.name)}
            onOpen=${one.parts && (() => setOpened([...opened, one.name]))} />`;
        })}
      </div>`
      }
    </div>
    <div class="zoom">
      ${opened.length > 0 && html`<${Button} icon="x" label="Close the views" onClick=${() => setOpened([])} />`}
      <${Button} icon="zoom-out" label="Zoom out" disabled=${scale < 0.3} onClick=${() => setZoom(zoom / ZOOM_STEP)} />
      <${Button} icon="zoom-in" label="Zoom in" disabled=${scale > 1.5} onClick=${() => setZoom(zoom * ZOOM_STEP)} />
    </div>
  </div>
  <${RateNote} of=${flows.map(rateOf)} />`;
}
