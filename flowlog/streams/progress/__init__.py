"""Event-time tracking: a task's stream time, and which input it may process next.

A task runs one partition of an app. There is no I/O and no clock here: time is an argument.

A record is late only if its own partition has had a record that is newer by more than the grace, or
if that partition was silent for longer than the app's `wait`. No timeout concerns another worker.

`EndOffsets`: when were a partition's records written?
`InputProgress`: up to what moment has the task received this partition, and is it silent?
`Producers`: since when have they had nothing to write, and how late do they write?
`Failover`: is it quiet only because its leader has failed?
`Writers`: what do the watermarks say of each task that writes a repartition topic?
`WriterCommits`: up to what moment has each of those tasks committed its input?
`StreamTime`: which event time have all inputs reached?
`JoinTime`: which rows may a join forget?
`TaskProgress`: what may this task do now, what does it report, and what does it wait for?

`Inputs` buffers a task's messages, and picks the next. `Timing` has the durations, and `watermarks` the
bytes. Names that end in `_s` are seconds on the worker's monotonic clock. Names that end in `_ms` are
event time, except in `idleness`.
"""
