"""Partition assignors: pure functions from members and topics to an assignment.

`spec` defines their input; `registry` maps the names that clients use to assignors.
"""
