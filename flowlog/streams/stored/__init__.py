"""The formats of what an app keeps on its cluster. No module here asks a cluster."""
