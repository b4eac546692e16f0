"""Runs the app of a seed, and lists all that the manual promises about the run."""

import traceback
from dataclasses import asdict
from random import Random

import flowlog as fl
from tests.upgrade.behaviour.apps import BehaviourApp
from tests.upgrade.behaviour.drives import DRIVES
from tests.upgrade.behaviour.functions import headers_text, is_heartbeat, key_text
from tests.upgrade.behaviour.observed_apps import APP, OTHER_DLQ
from tests.upgrade.behaviour.promises import UNORDERED, Item, Records, definite_lines, text_of

LETTER_PREFIX = "__streams.errors."


def drive_of(seed):
    return DRIVES[seed % len(DRIVES)]


def app_of(seed):
    drive = drive_of(seed)
    return BehaviourApp(
        seed,
        has_driver=drive.has_driver,
        has_backlog=drive.has_backlog,
        record_factor=drive.record_factor,
    )


def observe(seed, schedule=0):
    """A seed's run, as JSON. Another `schedule` gives the same app and input with other timing.

    Its "end" is "finished"; "stopped", by a step's policy; "refused"; or "broken", by any other error.
    """
    drive, run = drive_of(seed), {"seed": seed, "steps": [], "observations": []}
    try:
        app = app_of(seed)
        run |= {"app": f"{drive.name}, {app}", "steps": list(map(asdict, app.steps.values()))}
        app.real_app.topology()
    except Exception as error:  # A release that lacks a feature raises TypeError, for example.
        return run | {"end": "refused", "error": _error_text(error)}
    try:
        with drive.run(app, Random(f"{seed} {schedule}")) as results:
            observations = [*_topics(app, results), *_letters(app, results), *_tables(app, results)]
    except fl.TopologyError as error:  # Some checks need the topics.
        return run | {"end": "refused", "error": _error_text(error)}
    except fl.ProcessingError as error:
        return run | {"end": "stopped", "observations": [_stop(app, error)]}
    except Exception as error:
        return run | {"end": "broken", "error": _error_text(error), "trace": traceback.format_exc()}
    return run | {"end": "finished", "observations": [*observations, *_calls(app, drive)]}


def _error_text(error):
    first_line = str(error).partition("\n")[0]
    return f"{getattr(error, 'code', type(error).__name__)}: {first_line}"


def _stop(app, error):
    """Which step has stopped the app. The record is definite only if all are taken in one order."""
    cause = error.__cause__
    step = str(cause).partition(" ")[0]
    if step not in app.calls:
        return "", "stop", [_error_text(error)]
    is_slow = {"slow_call", "suspending", "async", "retry"} & {*app.steps[step].traits}
    has_order = app.calls[step][0].promise.records is Records.PARTITION_ORDER and not is_slow
    return step, "stop", [repr(cause) if has_order and app.partitions == 1 else error.code]


def _key_text(key):
    """A window's key is a letter and its times in binary."""
    key = key or b""
    text = key.decode("latin-1")
    return text if text.isascii() and text.isprintable() else f"{text[0]} {key[1:].hex()}"


def _topics(app, results):
    for output in app.outputs:
        promise, items = output.promise, []
        for record in results.read(output.topic):
            parts = [record.value and record.value.decode()]
            parts += [f"at {record.timestamp}"] * promise.has_times
            parts += [f"headers {headers_text(record.headers)}"] * promise.has_source
            is_deleted = record.value is None and promise.is_updates
            text = None if is_deleted else ", ".join(map(str, parts))
            items.append(Item(_key_text(record.key), text, record.partition))
        items = [item for item in items if not is_heartbeat(item.key)]
        yield output.step, output.what, definite_lines(items, promise)


def _letters(app, results):
    """By step, the letters' content. Their time and their traceback are those of the run."""
    policies = {app.policy} | {trait for step in app.steps.values() for trait in step.traits}
    topics = [f"{APP}-dlq"] * bool(policies & {"dlq", "on_error=dlq"})
    topics += [OTHER_DLQ] * ("on_error=other dlq" in policies)
    by_step = {}
    for topic in topics:
        for record in results.read(topic):
            own = [pair for pair in record.headers if not pair[0].startswith(LETTER_PREFIX)]
            fields = {name.removeprefix(LETTER_PREFIX): text for name, text in record.headers}
            step = fields["step"].decode()
            promise = app.calls[step][0].promise if step in app.calls else UNORDERED
            shown = ["exception", "message", *["timestamp"] * promise.has_source]
            shown += ["topic", "partition", "offset"] * promise.has_offsets
            parts = [f"{name} {fields.get(name, b'').decode()}" for name in shown]
            if promise.has_source:
                parts += [f"record {record.key} {record.value}", f"headers {headers_text(own)}"]
            by_step.setdefault(step, []).append(Item(topic, ", ".join(parts)))
    for step, items in by_step.items():
        yield step, "dead letters", definite_lines(items, UNORDERED)


def _tables(app, results):
    for query in app.queries:
        items = [Item(key_text(key), text_of(value)) for key, value in query.read(results.driver)]
        items = [item for item in items if not is_heartbeat(item.key)]
        yield query.step, query.what, definite_lines(items, query.promise)


def _calls(app, drive):
    for step, (calls, at_most) in app.calls.items():
        promise = calls.promise.at_most(Records.DISTINCT if drive.repeats_calls else at_most)
        # A worker that has lost its partition may still call with an earlier update.
        if not (promise.is_updates and drive.repeats_calls):
            yield step, "calls", definite_lines(calls.items, promise)
