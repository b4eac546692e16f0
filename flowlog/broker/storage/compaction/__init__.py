"""Log compaction: keep each key's last value. Pure plans, a copy of the kept records, a safe swap."""
