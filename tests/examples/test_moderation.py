"""The moderation example with its real models, whose libraries scripts/test-servers installs."""

import pytest

from .test_small_examples import load

pytestmark = pytest.mark.servers


def test_each_channel_learns_its_own_tone_and_keeps_it_through_a_restart():
    moderation = load("moderation/moderate")
    with moderation.app.test(partitions=2) as t:
        for text in ["lovely bread", "thanks"] * 5:
            t.send(moderation.comments, text, key="baking")
        for text in ["shut up, moron", "well played"] * 5:
            t.send(moderation.comments, text, key="football")
        t.restart(wipe_state=True)
        for channel in ("baking", "football", "new"):
            t.send(moderation.comments, "you stupid idiot", key=channel)
        alerts = [(alert.key, alert.value.text) for alert in t.read("alerts")]
        assert alerts == [("baking", "you stupid idiot")]
        assert t.dead_letters() == []


def test_only_the_bad_text_of_a_full_batch_gets_a_dead_letter():
    moderation = load("moderation/moderate")
    batch_sizes = []

    class CountingClassifier(moderation.Classifier):
        def rudeness_of(self, texts):
            batch_sizes.append(len(texts))
            return super().rudeness_of(texts)

    texts = {f"channel-{number}": f"thanks for recipe {number}" for number in range(80)}
    resources = {moderation.classifier: CountingClassifier()}
    with moderation.app.test(partitions=1, resources=resources) as t:
        with t.backlog():
            t.send(moderation.comments, "too long " * 300, key="spam")
            for channel, text in texts.items():
                t.send(moderation.comments, text, key=channel)
        scored = [(record.key, record.value.text) for record in t.read("scored-comments")]
        assert sorted(scored) == sorted(texts.items())
        assert [letter.key for letter in t.read_raw("moderation-dlq")] == [b"spam"]
    assert max(batch_sizes) == 64
