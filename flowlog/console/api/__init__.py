"""Web console API: the JSON routes under `/api/v1`; `endpoints` says how a function becomes one."""
