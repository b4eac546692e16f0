"""`fl.testing.check_source` and `check_sink`: does a connector keep its guarantee under kills?"""
