"""Makes a worker's report and metrics."""
