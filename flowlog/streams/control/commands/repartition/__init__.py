"""`flowlog app repartition`: moves an app's rows and commits to more partitions."""
