"""Partitions as this broker serves them: leadership, high watermark, waiting fetches.

Followers copy a leader's log by fetching, and a fetch from offset N also confirms all records
below N. The high watermark is the lowest end that the in-sync replicas (the ISR) have confirmed.
Here broker 1 leads, 2 and 3 are in sync, and a producer writes two records with acks=all:

                                                 log ends, as the leader knows them    high
                                                 broker 1    broker 2    broker 3      watermark
    at first                                     5           5           5             5
    the leader appends the offsets 5 and 6       7           5           5             5
    2 and 3 fetch from 5, and get the records    7           5           5             5
    2 fetches from 7                             7           7           5             5
    3 fetches from 7                             7           7           7             7

Only now is the producer answered, and may consumers read the records. If 3 had stayed silent, the
leader would have proposed an ISR without it. The high watermark would then have moved once the
controller agreed, provided that `min.insync.replicas` were left.

`partition` and `replicas` are the leader's side, and `fetcher` is the follower's. `partitions`
makes each replica a leader or a follower, as the metadata says.
"""
