"""The first stage of compiling a view: from SQL to a query plan.

Any clause or argument that is not named here is refused.
"""
