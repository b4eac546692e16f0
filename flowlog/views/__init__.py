"""SQL views: a compiler from DuckDB's SQL to the nodes of `flowlog.streams`. `declaring` runs its stages.

    reading       SQL -> a `plan`, with the app's `sources`. SQLGlot only parses; DuckDB is never called.
    rewrites      subqueries -> joins; conditions go down; joins get keys and an order; columns are pruned
                  after the plan's text is taken: `late_failures` and `empty_totals` say which rows fail
    building      the plan -> steps, each marked with a `ViewPart`: the `plan_text`, and its store's bound

`expressions` has the types, and generates the functions that the steps call. What goes by event time has its
nodes in `time_plan`: `reading.timed` and `rewrites.timed` make them, with the sums of `time_terms`.
Any other OVER with an order has its node in `over_plan`.
`clock` says how expressions with `now()` change.

To add a kind of relation, write a file with:

1. A subclass of `plan.Plan` or `plan.Unary`. Its `line` must say all that its results depend on, because
   the plan's text is all that tells an edit. Override the facts in which it differs: `columns`,
   `only_grows`, `time_column`, `key`, `streams`, `has_copies` and `most_rows`.
2. A way into the plan. New syntax starts in `reading`: `ranks.read_window` gets every function with OVER,
   `tables._join` every join, and `tables.read_item` all else in FROM. What the plan can already say, such as a
   join with conditions on time, is better matched by a rewrite. List that in `rewrites.rewritten`, after
   the conditions are pushed and before the pruning.
3. `@building.steps.build.register`, which adds its steps and returns `Rows`. The `Builder` turns any rows
   into records or changes, names the steps, and takes each store's bound.

Conditions stay above an unknown node, and its inputs keep the columns that it reads or passes on. To do
better, register it with `rewrites.filters.push` and `rewrites.pruning.prune`.
"""
