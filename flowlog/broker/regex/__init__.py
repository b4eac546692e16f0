"""Regular expressions over topic names, in RE2's syntax, at a cost that is linear in the name.

Expressions come from clients, so matching must not backtrack: `(a+)+$` would stall the broker.
`syntax` parses them and `automaton` runs them.
"""
