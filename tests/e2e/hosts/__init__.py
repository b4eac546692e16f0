"""An app on separate hosts, whose network fails in silence: `python -m tests.e2e.hosts`."""
