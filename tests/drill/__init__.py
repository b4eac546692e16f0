"""The drill: the operating guides, one after the other, on one secured cluster under load.

A producer writes about seven numbered orders a second, while a console and Prometheus watch. After each
step every partition must have three replicas in sync, the console must show no problem, and Prometheus
must reach every process and have no alert, except those about the machine's disk and load.
The pages' hosts, ports and folders are replaced.
"""
