"""Consumer groups of KIP-848, in which the coordinator assigns the partitions."""
