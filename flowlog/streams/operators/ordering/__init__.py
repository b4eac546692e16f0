"""Steps that go by the order of event time."""
