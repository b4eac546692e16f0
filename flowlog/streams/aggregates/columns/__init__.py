"""The aggregates, such as `fl.sum`, with a file for each family. `Column` says how to add one."""
