"""Storage's access to files: the file port, the pool of descriptors, names and text formats."""
