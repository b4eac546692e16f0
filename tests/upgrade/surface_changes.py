"""Compares two outputs of `surface_listing`: what would break a program of the older one."""

POSITIONAL = ("POSITIONAL_ONLY", "POSITIONAL_OR_KEYWORD")
VARIADIC = ("VAR_POSITIONAL", "VAR_KEYWORD")


def breaks(old, new):
    """A line for each thing in one part of the old listing that the new one does not allow."""
    found = []
    for name, was in old.items():
        if name not in new:
            found.append(f"{name}: is gone")
        elif was is not None:
            compare = _signature_breaks if "parameters" in was else _value_breaks
            reasons = ["is of another kind"] if new[name] is None else compare(was, new[name])
            found += [f"{name}: {reason}" for reason in reasons]
    found += [
        f"{name}: is new and required"
        for name, now in new.items()
        if name not in old and now and now.get("is_required") and _command_of(name) in old
    ]
    return found


def _command_of(name):
    return name.partition(" -")[0].partition(" (")[0]


def _signature_breaks(was, now):
    if was["is_async"] != now["is_async"]:
        yield "changed between def and async def"
    by_name = {one["name"]: (place, one) for place, one in enumerate(now["parameters"])}
    for place, old in enumerate(was["parameters"]):
        name = old["name"]
        if old["kind"] in VARIADIC:
            if all(one["kind"] != old["kind"] for one in now["parameters"]):
                yield f"*{name} is gone"
        elif name not in by_name:
            yield f"{name} is gone"
        else:
            yield from _parameter_breaks(old, place, *reversed(by_name[name]))
    known = {one["name"] for one in was["parameters"]}
    for name, (_, new) in by_name.items():
        if name not in known and new["default"] is None and new["kind"] not in VARIADIC:
            yield f"{name} is new and required"


def _parameter_breaks(old, old_place, new, new_place):
    name = old["name"]
    if old["kind"] in POSITIONAL and (new["kind"] not in POSITIONAL or new_place != old_place):
        yield f"{name} has moved"
    if old["kind"] != new["kind"] == "POSITIONAL_ONLY":
        yield f"{name} cannot be given by name"
    if old["default"] not in (None, new["default"]):
        yield f"{name} has the default {new['default']}, not {old['default']}"


def _value_breaks(was, now):
    if was.get("is_flag") != now.get("is_flag"):
        yield "changed between a flag and an option with a value"
    if now.get("is_required") and not was["is_required"]:
        yield "is required"
    if was.get("repeats") and not now["repeats"]:
        yield "cannot be repeated"
    if was.get("is_dynamic") and not now["is_dynamic"]:
        yield "cannot be changed while the broker runs"
    if now["choices"] and not (was["choices"] and set(was["choices"]) <= set(now["choices"])):
        yield f"allows only {', '.join(now['choices'])}"
    if now["low"] is not None and (was["low"] is None or now["low"] > was["low"]):
        yield f"is at least {now['low']}"
    if now["high"] is not None and (was["high"] is None or now["high"] < was["high"]):
        yield f"is at most {now['high']}"
