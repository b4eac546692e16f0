"""An app with a table of two partitions, and webhooks with and without a secret."""

import flowlog as fl


def build():
    app = fl.App("shop")
    orders = app.topic("orders", value=int, partitions=2)
    app.source("notes", fl.io.webhook("/notes", value=str))
    app.source("payments", fl.io.webhook("/payments", value=str, secret="hook-secret"))

    @app.table(orders)
    def spent(total: int, cents: int) -> int:
        return total + cents

    return app, orders, spent


app = build()[0]
