"""The kinds of windows, and how windows are stored. `operators.windows` folds records into them."""
