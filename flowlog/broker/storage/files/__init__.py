"""Storage's access to files: the `FileSystem` interface, the pool of descriptors, names and text formats."""
