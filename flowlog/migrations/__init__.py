"""The numbered steps that convert what earlier releases have stored into today's forms.

A step's name says what it converts, and its number gives the order. It may be killed at any point, and run
again. It finds out from the data whether it is due, so it also runs after a restore.

    steps       convert                             run by
    app_NN      an app's topics and commits         `apps`, in the first worker to start
    broker_NN   a broker's metadata                 `broker/controller/migrating.py`, at each start
    commit_NN   the metadata of one task's commit   `commits`, whenever an earlier one is read
    sink_NN     the metadata of one sink's commit   `commits`, likewise
    store_NN    a worker's local store              `stores`, when it is opened

A step spells out the forms that it reads and writes, and imports no code of the broker or the stream processor.
So it stays the same when they change.
"""
