"""The cluster's metadata: a log of records, the image built from them, and their writer."""
