"""What an app has on its cluster: its inventory, changelogs, dead letters, connectors and ACLs."""
