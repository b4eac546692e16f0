"""Prints what the app makes of some records."""

from datetime import UTC, datetime
from decimal import Decimal
from uuid import UUID

from flowlog.streams.topology.identity.definition import define

from . import models, parts, steps

with steps.app.test() as test:
    test.send("customers", models.Customer(id=UUID(int=1)), key="ann")
    lines = [parts.Line("tea", Decimal("1.50")), parts.Line("jam", Decimal(2))]
    test.send("orders", models.Order("ann", datetime.fromtimestamp(1, UTC), lines), key="a")
    test.send("orders", models.Order("ann", datetime.fromtimestamp(99, UTC), lines), key="b")
    test.send("orders", None, key="a")
    test.execute(steps.accounts, "ann", models.Pay(Decimal(3)))
    test.advance("1h")
    for topic in steps.app.topics:
        print(topic, [(record.key, record.value) for record in test.read(topic)])
    for table in steps.spent, steps.by_price, steps.sums, steps.view:
        print(list(test.table(table).items()))
    print(test.state(steps.accounts, "ann"))
    print(test.find(steps.by_total, Decimal("3.50")), test.dead_letters())
print(define(steps.app.topology(), {}).id)
