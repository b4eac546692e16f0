"""An app with every decorator, of which `test_edits.py` edits each whole number in turn.

An edit makes the tables stale whose rows it changes, unless its line has one of these comments:

    # unrelated    No table uses that code.
    # input        The code writes a topic that a table reads, so a rebuild would not mend the rows.
    # any order    It may run for any order, so all tables of orders are stale.
    # undo         The plan has found the stored groups to be the sums of their rows, so they are right.
"""
