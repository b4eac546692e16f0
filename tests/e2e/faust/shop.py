"""A Faust app with a table: python shop.py worker --without-web. It prints each customer's new total."""

import os

import faust


class Order(faust.Record):
    customer: str
    total: int


topic = os.environ["TOPIC"]
app = faust.App(
    f"{topic}-app",
    broker=f"kafka://{os.environ['BOOTSTRAP']}",
    topic_partitions=1,
    broker_commit_interval=0.1,
)
orders = app.topic(topic, value_type=Order)
spent = app.Table("spent", default=int)


@app.agent(orders)
async def add(stream):
    async for order in stream.group_by(Order.customer):
        spent[order.customer] += order.total
        print(f"{order.customer} has spent {spent[order.customer]}.")


if __name__ == "__main__":
    app.main()
