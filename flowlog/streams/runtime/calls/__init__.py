"""Runs the calls of async and threaded steps. `runtime/steps/task_calls.py` has their task's side.

`rate=` is divided by partition, and a pause is one worker's, because a shared budget would need a coordinator.
"""
