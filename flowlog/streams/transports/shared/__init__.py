"""What the transports have in common, whichever client they use: group rules, limits, timeouts."""
