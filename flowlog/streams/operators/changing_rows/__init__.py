"""Steps whose rows are added and retracted: joins by any field, groups and ranked tables."""
