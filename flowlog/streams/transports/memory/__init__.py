"""A cluster in memory, for `app.test()` and simulations."""
