"""How far a task has come, and what it may do next. No I/O and no clock: time is an argument.

`InputProgress`: up to what moment has this partition been received completely?
`Failover`: is it quiet only because its leader has failed?
`Writers`: how far is each task that writes a repartition topic?
`TaskProgress`: what may this task do now, what does it report, and what does it wait for?

`Inputs` buffers a task's messages, and picks the next by what the first two say. `Timing` has the
durations, and `marks` the bytes. Names that end in `_s` are seconds on the monotonic clock. Names that
end in `_ms` are event time, except in `idleness`.
"""
