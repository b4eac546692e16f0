"""Comments scored for rudeness by a trained model, with alerts for those unusual in their channel.

The trained model is the scikit-learn classifier in the package alt-profanity-check.
Each channel also has a River model, which learns the channel's usual tone from every comment.

pip install -r examples/moderation/requirements.txt
flowlog dev examples/moderation/moderate.py
for i in 1 2 3 4 5; do echo 'baking lovely bread'; echo 'baking thanks'; done | flowlog produce comments -K ' '
echo 'baking you stupid idiot' | flowlog produce comments -K ' '
flowlog consume alerts --from start
"""

from __future__ import annotations

import pickle
from dataclasses import dataclass
from typing import Annotated

from river.proba import Gaussian

import flowlog as fl

CHARACTERS_MAX = 2_000
COMMENTS_TO_LEARN = 10
RUDENESS_MIN = 0.5
DEVIATIONS_MIN = 3


@dataclass
class Scored:
    text: str
    rudeness: float


class Classifier:
    """The trained model. One call for many texts costs little more than a call for one."""

    def __init__(self) -> None:
        import profanity_check  # The import loads the weights, which only a worker needs.

        self._predict = profanity_check.predict_prob

    def rudeness_of(self, texts: list[str]) -> list[float]:
        """A probability for each text. One text that is too long fails the whole call."""
        if any(len(text) > CHARACTERS_MAX for text in texts):
            raise ValueError(f"a text has more than {CHARACTERS_MAX} characters")
        return [float(probability) for probability in self._predict(texts)]


# With pickle, whoever can write to the changelog topic can run code in the workers.
Tone = Annotated[Gaussian, fl.serde(Gaussian, encode=pickle.dumps, decode=pickle.loads)]

app = fl.App("moderation", on_error=fl.dlq())
comments = app.topic("comments", key=str, value=str)  # The key is the channel.


@app.resource
def classifier() -> Classifier:
    return Classifier()


@app.stream(comments, to="scored-comments", batch=64, within="200ms", independent=True)
def score(texts: fl.Batch[str], classifier: fl.Resource[Classifier]) -> list[Scored]:
    """Score comments of all partitions together. Only a text that fails alone gets a dead letter."""
    scores = classifier.rudeness_of(texts)
    return [Scored(text, rudeness) for text, rudeness in zip(texts, scores, strict=True)]


def is_unusual(rudeness: float, tone: Gaussian) -> bool:
    if tone.n_samples < COMMENTS_TO_LEARN or rudeness < RUDENESS_MIN:
        return False
    return bool(rudeness > tone.mu + DEVIATIONS_MIN * tone.sigma)


@app.stream(score, to="alerts")
def watch_tone(comment: Scored, state: fl.State[Tone]) -> Scored | None:
    """Judge a comment by its channel's model, and then let the model learn from it."""
    tone = state.value or Gaussian()
    needs_alert = is_unusual(comment.rudeness, tone)
    tone.update(comment.rudeness)
    state.value = tone
    return comment if needs_alert else None
