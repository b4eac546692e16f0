"""`flowlog app rebuild`, `promote`, `rollback` and `diff`: a version catches up beside the live one."""
