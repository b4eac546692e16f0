"""Which of flowlog's classes a set of test cases leaves out."""


def uncovered(base, used):
    """The names of the subclasses without an object in `used`. An object also covers its base classes."""
    covered = {parent for one in used for parent in type(one).__mro__}
    # A `_RecordedNode` only describes a stored table to its readers, and never runs.
    return {one.__name__ for one in subclasses(base) - covered} - {"_RecordedNode"}


def subclasses(base):
    """Those of flowlog that have been imported, however indirect."""
    found = set(base.__subclasses__())
    found = found.union(*map(subclasses, found))
    return {one for one in found if one.__module__.startswith("flowlog.")}
