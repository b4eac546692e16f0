"""Tables with one row for each key: folds, and the latest values of a topic."""
