"""The rules by which a share group's members acquire and acknowledge a partition's records."""
