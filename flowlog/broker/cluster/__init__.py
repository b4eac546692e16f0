"""This broker in a cluster: joining, heartbeats, requests to the active controller, leaving."""
