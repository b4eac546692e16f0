"""Cluster recovery: makes a working cluster of the folders that outlived their quorum, while no broker runs.

`survey` describes one folder, `plan` decides from all surveys, and `apply` rewrites one folder.

The result has one voter and a new cluster id, so a lost node that returns can do no harm. With the old
id and a higher epoch, that node would truncate the only copy of its records, or outvote the survivor.
The id's first half is derived from the old id, so that such a node recognises its successor and exits.

A repair at the first start would race with clients and elections, and the coordinators of different
brokers would have to agree. The operator must name the tiered store, because otherwise a rehearsal
could take it from the running cluster.
"""
