"""What workers are doing: for `GET /v1/activity`, `/metrics`, `flowlog app top` and the console."""
