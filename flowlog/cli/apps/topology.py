"""`flowlog topology`: prints an app's graph of topics, steps and stores, from its code alone.

The output is text, JSON, Mermaid or Graphviz. It connects to nothing.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

import click

from flowlog.cli.common.commands import LocalCommand
from flowlog.cli.common.loading import load_app
from flowlog.cli.common.text import to_json
from flowlog.streams.topology.describe import describe

Document = Mapping[str, Any]


def as_text(document: Document) -> str:
    """Indented text: each sub-topology's sources, steps and sinks, then the stores."""
    lines = [f"app {document['app']}"]
    for part in document["sub_topologies"]:
        lines += ["", f"sub-topology {part['number']}{_note(part)}"]
        lines += [f"  reads   {topic}" for topic in part["sources"]]
        lines += _step_lines(part["steps"])
        lines += [f"  writes  {topic}" for topic in part["sinks"]]
    if document["stores"]:
        lines += ["", "stores"]
        lines += [
            f"  {store['name']}  {store['kind']}  changelog {store['changelog']}{_note(store)}"
            for store in document["stores"]
        ]
    for view in document.get("views", ()):
        lines += ["", f"view {view['name']}", *(f"  {line}" for line in view["plan"].splitlines())]
        lines += [f"  store {name} keeps {bound}" for name, bound in view["bounds"].items()]
        lines += _gathering_lines(view)
    if connectors := document.get("connectors"):
        lines += ["", "connectors", *map(_connector_line, connectors)]
    return "\n".join(lines) + "\n"


def _note(entry: Document) -> str:
    return f"  ({entry['note']})" if "note" in entry else ""


def _gathering_lines(view: Document) -> Iterator[str]:
    why_not = view["why_not_gathered"]
    flaw = view["flaw"]
    yield "  gathered in one task" if view["is_gathered"] else f"  not gathered: {why_not}"
    if flaw:
        yield "  it may show rows that were never true" + ("" if flaw == why_not else f": {flaw}")


def _connector_line(connector: Document) -> str:
    ends = connector["description"], connector["topic"]
    start, end = ends if connector["kind"] == "source" else reversed(ends)
    guarantee = connector["guarantee"].replace("_", " ")
    return f"  {connector['kind']:<6}  {connector['name']}  from {start}  to {end}  {guarantee}"


def _step_lines(steps: list[Document]) -> Iterator[str]:
    name_width = max((len(step["name"]) for step in steps), default=0)
    kind_width = max((len(step["kind"]) for step in steps), default=0)
    for step in steps:
        facts = [f"from {', '.join(step['inputs'])}"]
        writes = list(step["writes"])
        if step.get("may_write_more"):
            writes.append("topics chosen at run time")
        if writes:
            facts.append(f"to {', '.join(writes)}")
        if step["store"]:
            facts.append(f"keeps {step['store']}")
        yield f"  step    {step['name']:<{name_width}}  {step['kind']:<{kind_width}}  {'  '.join(facts)}"


@dataclass(frozen=True, slots=True)
class _Arrow:
    """An edge between two identifiers; `flows` is false for an edge to a store."""

    start: str
    end: str
    flows: bool = True


class _Drawing:
    """The nodes and arrows of an app's diagram.

    Nodes get generated identifiers, because a name may contain the diagram language's own syntax.
    """

    def __init__(self, document: Document) -> None:
        self.parts = document["sub_topologies"]
        self._steps = _numbered(
            "n", ((part["number"], step["name"]) for part in self.parts for step in part["steps"])
        )
        self.connectors = {
            f"c{number}": connector
            for number, connector in enumerate(document.get("connectors", ()))
        }
        topics = [topic for part in self.parts for topic in [*part["sources"], *part["sinks"]]]
        self.topics = _numbered(
            "t", [*topics, *(connector["topic"] for connector in self.connectors.values())]
        )
        self.stores = _numbered(
            "s", (step["store"] for part in self.parts for step in part["steps"] if step["store"])
        )

    def step(self, part: Document, name: str) -> str:
        """The identifier of a step."""
        return self._steps[part["number"], name]

    def arrows(self) -> Iterator[_Arrow]:
        """All arrows, in graph order."""
        for part in self.parts:
            for step in part["steps"]:
                node_id = self.step(part, step["name"])
                for name in step["inputs"]:
                    yield _Arrow(self._input(part, name), node_id)
                for topic in step["writes"]:
                    yield _Arrow(node_id, self.topics[topic])
                if step["store"]:
                    yield _Arrow(node_id, self.stores[step["store"]], flows=False)
        for node_id, connector in self.connectors.items():
            topic = self.topics[connector["topic"]]
            yield (
                _Arrow(node_id, topic) if connector["kind"] == "source" else _Arrow(topic, node_id)
            )

    def _input(self, part: Document, name: str) -> str:
        return self._steps.get((part["number"], name)) or self.topics[name]


def _numbered(letter: str, names: Iterable[Any]) -> dict[Any, str]:
    return {name: f"{letter}{number}" for number, name in enumerate(dict.fromkeys(names))}


def as_mermaid(document: Document) -> str:
    """A flowchart for Markdown: topics as cylinders, stores as hexagons."""
    drawing = _Drawing(document)
    lines = ["flowchart LR"]
    lines += [f"  {node_id}[({_mermaid(topic)})]" for topic, node_id in drawing.topics.items()]
    lines += [
        f"  {node_id}([{_mermaid(connector['description'])}])"
        for node_id, connector in drawing.connectors.items()
    ]
    for part in drawing.parts:
        lines.append(f'  subgraph p{part["number"]}["sub-topology {part["number"]}"]')
        for step in part["steps"]:
            lines.append(f"    {drawing.step(part, step['name'])}[{_mermaid(step['name'])}]")
            if step["store"]:
                lines.append(
                    f"    {drawing.stores[step['store']]}{{{{{_mermaid(step['store'])}}}}}"
                )
        lines.append("  end")
    lines += [
        f"  {arrow.start} {'-->' if arrow.flows else '-.-'} {arrow.end}"
        for arrow in drawing.arrows()
    ]
    return "\n".join(lines) + "\n"


def _mermaid(text: str) -> str:
    return '"' + text.replace('"', "#quot;") + '"'


def as_dot(document: Document) -> str:
    """A Graphviz digraph: topics as cylinders, stores as 3-D boxes."""
    drawing = _Drawing(document)
    lines = [f"digraph {_dot(document['app'])} {{", "  rankdir=LR;"]
    lines += [
        f"  {node_id} [shape=cylinder, label={_dot(topic)}];"
        for topic, node_id in drawing.topics.items()
    ]
    lines += [
        f"  {node_id} [label={_dot(connector['description'])}];"
        for node_id, connector in drawing.connectors.items()
    ]
    for part in drawing.parts:
        lines.append(f"  subgraph cluster_{part['number']} {{")
        lines.append(f'    label="sub-topology {part["number"]}";')
        for step in part["steps"]:
            node_id = drawing.step(part, step["name"])
            lines.append(f"    {node_id} [shape=box, label={_dot(step['name'])}];")
            if step["store"]:
                store = drawing.stores[step["store"]]
                lines.append(f"    {store} [shape=box3d, label={_dot(step['store'])}];")
        lines.append("  }")
    for arrow in drawing.arrows():
        style = "" if arrow.flows else " [style=dotted, dir=none]"
        lines.append(f"  {arrow.start} -> {arrow.end}{style};")
    return "\n".join([*lines, "}"]) + "\n"


def _dot(text: str) -> str:
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'


class TopologyCommand(LocalCommand):
    """A command that has its own output formats in place of the common `--output`."""

    prints = False


@click.command("topology", cls=TopologyCommand)
@click.argument("app")
@click.option(
    "-o",
    "--output",
    type=click.Choice(["text", "json", "mermaid", "dot"]),
    default="text",
    show_default=True,
    help="mermaid is for Markdown, dot for Graphviz.",
)
def command(app: str, output: str) -> None:
    """Show an app's graph without connecting anywhere.

    Views are shown as they run when they are new. flowlog app plan knows those that have state.
    """
    document = describe(load_app(app).topology())
    match output:
        case "json":
            text = to_json(document, indented=True) + "\n"
        case "mermaid":
            text = as_mermaid(document)
        case "dot":
            text = as_dot(document)
        case _:
            text = as_text(document)
    sys.stdout.write(text)
