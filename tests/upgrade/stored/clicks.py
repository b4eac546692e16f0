"""An app with a version log and a match log, whose pattern also covers its own topics."""

import os

import flowlog as fl

app = fl.App("clicks", version=int(os.environ["CLICKS_VERSION"]), partitions=2)
clicks = app.topics_matching("clicks.*", value=int).repartition(name="by-page")
clicks.count(name="counts", window=fl.tumbling(os.environ["CLICKS_WINDOW"])).to("counted")
