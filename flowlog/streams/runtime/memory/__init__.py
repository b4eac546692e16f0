"""Runs real workers on a cluster in memory, for `app.test()` and simulations."""
