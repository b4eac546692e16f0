"""The functions that are generated for a task's records, and the plan for its batches."""
