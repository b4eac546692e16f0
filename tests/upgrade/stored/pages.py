"""Two tables of one task behind a repartition topic, of which one needs its time."""

import flowlog as fl

app = fl.App("pages", partitions=4)
pages = app.topic("clicks", value=str).by(str, name="page")
pages.count(name="totals")
minutes = pages.count(name="minutes", window=fl.tumbling("1m", grace="1m"), emit="close")
minutes.to(app.topic("out", key=fl.Windowed[str], value=int))
