"""Makes a working cluster of the folders that outlived their quorum, while no broker runs.

`survey` describes one folder, `plan` decides from all surveys, and `apply` rewrites one folder.
"""
