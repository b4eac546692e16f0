"""The graph node of a step whose user function takes a batch of records as a data frame."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from flowlog.streams.operators.steps.frame_step import FrameStep
from flowlog.streams.serdes.serde import Serde

from .base import FunctionNode, OperatorNode
from .step_context import StepContext

if TYPE_CHECKING:
    from flowlog.streams.frames.steps import InputFrames, ResultFrames


@dataclass(eq=False, kw_only=True)
class FrameNode(FunctionNode, OperatorNode):
    """A step that calls a function with each batch as a frame.

    Any result may have a new key, so state after it is behind a repartition topic.

    library: "polars" or "pyarrow".
    extras: the record's columns that it wants beside `_key` and `_timestamp`.
    """

    library: str
    extras: tuple[str, ...]
    input_key_serde: Serde[Any]
    input_value_serde: Serde[Any]

    kind = "frame map"
    takes_frames = takes_replays = skips_deletes = True

    changes_key = True
    changes_values = False

    def frames(self) -> tuple[InputFrames, ResultFrames]:
        """Raises ConfigError if its types cannot be columns."""
        from flowlog.streams.frames.steps import InputFrames, ResultFrames

        assert self.key_serde is not None, self.name
        assert self.value_serde is not None, self.name
        return (
            InputFrames(self.library, self.input_key_serde, self.input_value_serde, self.extras),
            ResultFrames(self.name, self.key_serde, self.value_serde),
        )

    def build(self, context: StepContext) -> FrameStep:
        function = self.function
        heartbeat = context.heartbeat

        def call(frame: Any) -> Any:
            if heartbeat.is_due:
                heartbeat.beat()
            return function.call(frame, *map(context.resource, function.resources))

        inputs, results = self.frames()
        taken = results if self.children else None
        return FrameStep(self.name, call, inputs, taken, context.on_failure)
