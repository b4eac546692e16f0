"""Analyzes how an SQL view's expressions with `now()` change as time passes.

ranges      what is known of a function's result if its arguments lie in ranges
trends      at the declaration: how often an expression changes, and whether a condition ends
changes     for one row: until when its expressions surely stay as they are

The node of the plan is in `rewrites.clock`, and its steps are in `building.clock`.
"""
