"""An app for every release since 0.2.0. As a program, it connects and makes the calls that it reads."""

import json
import os
import sys
from dataclasses import dataclass

import flowlog as fl

app = fl.App("till", partitions=2)


@dataclass
class Pay:
    amount: int


if os.environ.get("TILL_HAS_ONLY_CONNECTORS"):
    app.source("lines", fl.io.tail("lines.log"))
else:
    sales = app.topic("sales", value=int)
    counts = sales.by(str, name="amounts").count(name="counts")
    drawers = app.aggregate("drawers", state=int)

    @drawers.command
    def decide(_total: int, command: Pay) -> Pay:
        return command

    @drawers.event
    def apply(total: int, event: Pay) -> int:
        return total + event.amount


def answer(bootstrap):
    """For each line, the result of the call that it names, or the error."""
    with app.connect(bootstrap) as client:
        calls = {
            "send": lambda: bool(client.send(sales, 5, key="ada")),
            "execute": lambda: client.execute(drawers, "ada", Pay(1)).state,
            "caught_up": client.caught_up,
            "get": lambda: client.get(counts, "5"),
            "get_after": lambda: client.get(counts, "5", after=client.send(sales, 5, key="ada")),
            "scan": lambda: dict(client.scan(counts)),
            "changes": lambda: next(iter(client.changes(counts, snapshot=True)))[0],
            "subscribe": lambda: next(iter(client.subscribe(sales, start="earliest"))).value,
        }
        for line in sys.stdin:
            try:
                result = calls[line.strip()]()
            except fl.FlowlogError as error:
                result = f"{error.code}: {error} {error.hint}"
            print(json.dumps(result), flush=True)


if __name__ == "__main__":
    answer(sys.argv[1])
