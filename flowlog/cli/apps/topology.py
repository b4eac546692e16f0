"""`flowlog topology`: an app's graph, without connecting anywhere."""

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
        lines += ["", f"sub-topology {part['number']}"]
        lines += [f"  reads   {topic}" for topic in part["sources"]]
        lines += _step_lines(part["steps"])
        lines += [f"  writes  {topic}" for topic in part["sinks"]]
    if document["stores"]:
        lines += ["", "stores"]
        lines += [
            f"  {store['name']}  {store['kind']}  changelog {store['changelog']}"
            for store in document["stores"]
        ]
    for view in document.get("views", ()):
        lines += ["", f"view {view['name']}", *(f"  {one}" for one in view["plan"].splitlines())]
        lines += [f"  store {name} keeps {bound}" for name, bound in view["bounds"].items()]
    if connectors := document.get("connectors"):
        lines += ["", "connectors", *map(_connector_line, connectors)]
    return "\n".join(lines) + "\n"


def _connector_line(one: Document) -> str:
    ends = one["description"], one["topic"]
    start, end = ends if one["kind"] == "source" else reversed(ends)
    guarantee = one["guarantee"].replace("_", " ")
    return f"  {one['kind']:<6}  {one['name']}  from {start}  to {end}  {guarantee}"


def _step_lines(steps: list[Document]) -> Iterator[str]:
    names = max((len(step["name"]) for step in steps), default=0)
    kinds = max((len(step["kind"]) for step in steps), default=0)
    for step in steps:
        facts = [f"from {', '.join(step['inputs'])}"]
        if writes := step["writes"] + ["topics chosen at run time"] * step.get(
            "may_write_more", False
        ):
            facts.append(f"to {', '.join(writes)}")
        if step["store"]:
            facts.append(f"keeps {step['store']}")
        yield f"  step    {step['name']:<{names}}  {step['kind']:<{kinds}}  {'  '.join(facts)}"


@dataclass(frozen=True, slots=True)
class _Arrow:
    """An edge between two identifiers; `flows` is false for an edge to a store."""

    start: str
    end: str
    flows: bool = True


class _Drawing:
    """Generated identifiers and arrows: names may contain a diagram language's own syntax."""

    def __init__(self, document: Document) -> None:
        self.parts = document["sub_topologies"]
        self._steps = _numbered(
            "n", ((p["number"], s["name"]) for p in self.parts for s in p["steps"])
        )
        self.connectors = {f"c{n}": one for n, one in enumerate(document.get("connectors", ()))}
        topics = [t for p in self.parts for t in [*p["sources"], *p["sinks"]]]
        self.topics = _numbered("t", [*topics, *(c["topic"] for c in self.connectors.values())])
        self.stores = _numbered(
            "s", (s["store"] for p in self.parts for s in p["steps"] if s["store"])
        )

    def step(self, part: Document, name: str) -> str:
        """The identifier of a step."""
        return self._steps[part["number"], name]

    def arrows(self) -> Iterator[_Arrow]:
        """All arrows, in graph order."""
        for part in self.parts:
            for step in part["steps"]:
                me = self.step(part, step["name"])
                for name in step["inputs"]:
                    yield _Arrow(self._input(part, name), me)
                for topic in step["writes"]:
                    yield _Arrow(me, self.topics[topic])
                if step["store"]:
                    yield _Arrow(me, self.stores[step["store"]], flows=False)
        for me, one in self.connectors.items():
            topic = self.topics[one["topic"]]
            yield _Arrow(me, topic) if one["kind"] == "source" else _Arrow(topic, me)

    def _input(self, part: Document, name: str) -> str:
        return self._steps.get((part["number"], name)) or self.topics[name]


def _numbered(letter: str, names: Iterable[Any]) -> dict[Any, str]:
    return {name: f"{letter}{number}" for number, name in enumerate(dict.fromkeys(names))}


def as_mermaid(document: Document) -> str:
    """A flowchart for Markdown: topics as cylinders, stores as hexagons."""
    drawing = _Drawing(document)
    lines = ["flowchart LR"]
    lines += [f"  {i}[({_mermaid(topic)})]" for topic, i in drawing.topics.items()]
    lines += [f"  {i}([{_mermaid(c['description'])}])" for i, c in drawing.connectors.items()]
    for part in drawing.parts:
        lines.append(f'  subgraph p{part["number"]}["sub-topology {part["number"]}"]')
        for step in part["steps"]:
            lines.append(f"    {drawing.step(part, step['name'])}[{_mermaid(step['name'])}]")
            if step["store"]:
                lines.append(
                    f"    {drawing.stores[step['store']]}{{{{{_mermaid(step['store'])}}}}}"
                )
        lines.append("  end")
    lines += [f"  {a.start} {'-->' if a.flows else '-.-'} {a.end}" for a in drawing.arrows()]
    return "\n".join(lines) + "\n"


def _mermaid(text: str) -> str:
    return '"' + text.replace('"', "#quot;") + '"'


def as_dot(document: Document) -> str:
    """A Graphviz digraph: topics as cylinders, stores as 3-D boxes."""
    drawing = _Drawing(document)
    lines = [f"digraph {_dot(document['app'])} {{", "  rankdir=LR;"]
    lines += [f"  {i} [shape=cylinder, label={_dot(t)}];" for t, i in drawing.topics.items()]
    lines += [f"  {i} [label={_dot(c['description'])}];" for i, c in drawing.connectors.items()]
    for part in drawing.parts:
        lines.append(f"  subgraph cluster_{part['number']} {{")
        lines.append(f'    label="sub-topology {part["number"]}";')
        for step in part["steps"]:
            me = drawing.step(part, step["name"])
            lines.append(f"    {me} [shape=box, label={_dot(step['name'])}];")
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
    """Has its own output formats instead of tables."""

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
    """Show an app's graph without connecting anywhere."""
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
