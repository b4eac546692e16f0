"""The parts of `fl.testing.check`, which compares the results of an app with and without faults."""
