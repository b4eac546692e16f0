"""The broker's metrics and health, for the process that serves its HTTP port.

`catalogue` names the metrics, `collector` and `group_lag` take their values on the broker's event
loop, and `http_port` runs the other process and answers its questions over a `channel`.
"""
