"""What sources and sinks are, and how an app declares them. `flowlog.io` has the built-in ones."""
