"""The share coordinator, which stores the states of share partitions in `__share_group_state`."""
