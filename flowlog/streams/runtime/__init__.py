"""The worker: runs the tasks of a compiled app, and commits their results. Start with `worker`."""
