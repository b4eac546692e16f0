"""Small apps on the topic `in`."""

import flowlog as fl
from tests.streams.spending import to_cents


def built(add, **options):
    app = fl.App("app", **options)
    add(app, app.topic("in", key=str, value=int))
    return app


def copying():
    return built(lambda app, numbers: numbers.to("out"))


def spending(kind, *, migrates=False, more=lambda spent: None):
    def add(app, numbers):
        @app.table(numbers)
        def spent(state: kind, euros: int) -> kind:
            return state

        if migrates:
            spent.migrate(to_cents)
        more(spent)

    return built(add)
