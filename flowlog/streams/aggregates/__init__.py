"""`fl.agg` and its columns, and the steps that aggregate a sorted stream."""
