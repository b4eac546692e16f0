"""Python's own collections, NumPy's arrays and objects with a serde, as states and in records."""

import json
import pickle
import sys
from collections import Counter, defaultdict, deque
from dataclasses import dataclass, field, make_dataclass
from typing import Annotated

import msgspec
import numpy as np
import pydantic
import pytest
from numpy.typing import NDArray

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.streams.queries.texts import value_field
from flowlog.streams.serdes.resolve import key_serde_for, serde_for
from flowlog.streams.serdes.round_trip import NotStorableError, with_round_trips


class Model:
    def __init__(self):
        self.weight = 0


StoredModel = Annotated[Model, fl.serde(Model, encode=pickle.dumps, decode=pickle.loads)]


@dataclass
class Reading:
    vector: np.ndarray
    recent: deque[int] = field(default_factory=deque)


def stored_serde(kind):
    return with_round_trips(serde_for(kind), "state", "step", keeps_shapes=True)


def restart(t):
    t.crash()
    t.restart(wipe_state=True)


@pytest.mark.parametrize("is_in_class", [False, True], ids=["alone", "in a class"])
@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (deque[float], deque([1.5, float("nan")], maxlen=2)),
        (deque, deque([(1, "a")], maxlen=5)),
        (dict[int, deque[int]], {1: deque(maxlen=0), 2: deque([1])}),
        (deque[Reading], deque([Reading(np.ones(2, np.int8), deque(maxlen=1))])),
        (Counter[int], Counter([1, 1, 2])),
        (defaultdict[str, list[int]], defaultdict(list, a=[1])),
        (NDArray[np.float32], np.array([[0.1, np.nan]], np.float32)),
        (np.ndarray, np.array(["2026-01-01"], "datetime64[D]")),
        (np.ndarray, np.array(["a", "bc"])),
    ],
)
def test_a_step_finds_its_state_unchanged_after_a_restart(kind, value, is_in_class):
    if is_in_class:
        kind = make_dataclass("Box", [("part", kind)])
        value = kind(value)
    app = fl.App("app")

    @app.stream(app.topic("in", value=int), to="out")
    def keep(_: int, state: fl.State[kind]) -> str:
        found = repr(state.value)
        state.value = value
        return found

    with app.test() as t:
        t.send("in", 1, key="k")
        restart(t)
        t.send("in", 2, key="k")
        assert t.read("out")[-1].value == repr(value)


def test_a_fold_starts_with_the_defaultdict_of_its_annotation():
    app = fl.App("app")
    nested = defaultdict[str, defaultdict[int, int]]

    @app.table(app.topic("in", value=str))
    def lengths(counts: nested, word: str) -> nested:
        counts[word[0]][len(word)] += 1
        return counts

    with app.test() as t:
        t.send("in", "ab", key="k")
        restart(t)
        t.send("in", "cde", key="k")
        assert t.table(lengths)["k"] == {"a": {2: 1}, "c": {3: 1}}


def test_the_deques_that_a_defaultdict_makes_keep_their_maxlen():
    serde = stored_serde(defaultdict[str, deque[int]])
    recent = defaultdict(lambda: deque(maxlen=2))
    for key in "abc":
        recent = serde.decode(serde.encode(recent))
        recent[key].extend([1, 2, 3])
    assert list(map(list, recent.values())) == [[2, 3]] * 3


def test_a_deque_in_a_pydantic_model_keeps_its_maxlen():
    model = pydantic.create_model("Recent", last=(deque[int], ...))
    serde = stored_serde(model)
    assert serde.decode(serde.encode(model.model_construct(last=deque([1], 3)))).last.maxlen == 3


@pytest.mark.parametrize(
    ("kind", "value", "words"),
    [
        (defaultdict[str, int], defaultdict(lambda: 100), "has the default 100"),
        (defaultdict, defaultdict(list), r"has the default \[\]"),
        (deque[int], deque(["a"]), "Expected `int`"),
        (deque[int], [1], "is a list"),
        (Counter, Counter([1]), "annotate the key type"),
        (Counter[str], {"a": 1}, "is a dict"),
        (np.ndarray, [1], "is a list"),
        (np.ndarray, np.array([None]), "dtype object"),
        (np.ndarray, np.ma.array([1], mask=[True]), "MaskedArray"),
        (tuple[np.ndarray, dict], (np.ones(1), {"a": np.ones(1)}), r"\['a'\]"),
    ],
)
def test_a_state_that_would_change_is_refused(kind, value, words):
    with pytest.raises(NotStorableError, match=words):
        stored_serde(kind).encode(value)


def test_an_array_keeps_its_type_within_the_app_and_is_a_list_in_topics():
    app = fl.App("app")

    @app.stream(app.topic("in", value=int), to="direct")
    def readings(number: int) -> Reading:
        return Reading(np.full((1, 2), number, np.int8), deque(maxlen=7))

    keyed = readings.by(lambda _: "all", key=str, name="keyed").repartition(name="moved")
    keyed.to("moved")

    @app.table(keyed, init=lambda: np.zeros((1, 2), np.float32))
    def sums(total: np.ndarray, reading: Reading) -> np.ndarray:
        assert (reading.vector.dtype, reading.recent.maxlen) == (np.int8, 7)
        total += reading.vector
        return total

    sums.to("sums")
    with app.test() as t:
        t.send("in", 1, key="k")
        restart(t)
        t.send("in", 2, key="k")
        assert repr(t.table(sums)["all"]) == repr(np.full((1, 2), 3, np.float32))
        assert t.read_raw("sums")[-1].value == b"[[3.0,3.0]]"
        for topic in "direct", "moved":
            assert json.loads(t.read_raw(topic)[-1].value) == {"vector": [[2, 2]], "recent": []}


def test_a_step_may_still_give_an_array_to_a_topic_of_lists():
    app = fl.App("app")

    @app.stream(app.topic("in", value=int), to=app.topic("out", value=list[float]))
    def ones(count: int) -> np.ndarray:
        return np.ones(count)

    with app.test() as t:
        t.send("in", 2)
        assert t.read("out")[0].value == [1.0, 1.0]


def test_lists_in_a_topic_get_the_declared_dtype_or_fail():
    decode = serde_for(NDArray[np.int8]).decode
    assert repr(decode(b"[[1],[2]]")) == repr(np.array([[1], [2]], np.int8))
    for wrong in b"[1.5]", b"[300]", b"[null]", b"[[1],[]]", b"{}":
        with pytest.raises(msgspec.ValidationError):
            decode(wrong)


def test_an_array_is_stored_compactly_and_a_query_shows_its_numbers():
    array = np.random.default_rng(0).random((10, 100), np.float32)
    stored = stored_serde(np.ndarray).encode(array)
    assert len(stored) < 1.4 * array.nbytes
    shown = json.loads(msgspec.json.encode(value_field("value", serde_for(np.ndarray), stored)))
    assert shown["value"] == {"$array": "float32", "shape": [10, 100], "data": array.tolist()}


def test_collections_need_no_numpy(monkeypatch):
    monkeypatch.setitem(sys.modules, "numpy", None)  # An import would raise.
    serde = stored_serde(deque[int])
    assert serde.decode(serde.encode(deque([1], 2))).maxlen == 2


@pytest.mark.parametrize("kind", [Counter[str], deque[int], np.ndarray])
def test_they_are_no_keys(kind):
    with pytest.raises(ConfigError, match="cannot be a key"):
        key_serde_for(kind)


def test_the_refusal_of_another_class_shows_how_to_give_it_a_serde():
    with pytest.raises(ConfigError) as alone:
        serde_for(Model)
    with pytest.raises(NotStorableError) as within:
        stored_serde(list[Model]).encode([Model()])
    for refusal in alone.value, within.value:
        spelling = refusal.hint[refusal.hint.index("Annotated[") :]
        kind = eval(spelling, globals(), {"to_bytes": pickle.dumps, "from_bytes": pickle.loads})
        serde = stored_serde(list[kind])
        assert serde.decode(serde.encode([Model()]))[0].weight == 0


def test_an_annotated_serde_stores_the_state_of_a_fold_a_step_a_map_and_a_field():
    @dataclass
    class Learner:
        model: StoredModel | None = None

    app = fl.App("app")
    numbers = app.topic("in", value=int)

    def trained(model, number):
        model = model or Model()
        model.weight += number
        return model

    @app.table(numbers)
    def models(model: StoredModel, number: int) -> Model:
        return trained(model, number)

    @app.table(numbers)
    def learners(learner: Learner, number: int) -> Learner:
        return Learner(trained(learner.model, number))

    @app.stream(numbers, to="out")
    def train(number: int, own: fl.State[StoredModel], named: fl.StateMap[str, StoredModel]) -> int:
        own.value = trained(own.value, number)
        named["a"] = trained(named.get("a"), number)
        return own.value.weight + named["a"].weight

    with app.test() as t:
        t.send("in", 1, key="k")
        restart(t)
        t.send("in", 2, key="k")
        assert t.table(models)["k"].weight == t.table(learners)["k"].model.weight == 3
        assert t.read("out")[-1].value == 6
