"""Access control: the decisions, the audit log, and changes of the entries."""
