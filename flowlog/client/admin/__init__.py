"""Administers a cluster: its brokers, disks, replicas, users and quotas."""
