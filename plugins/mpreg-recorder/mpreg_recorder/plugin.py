"""Entry point of the distribution: registers the feature `recorder`, and the command `mpreg replay`.

`mpreg --help` imports this module, so it imports the feature only for a node.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from mpreg_core import CommandSpec, hookimpl

if TYPE_CHECKING:
    from mpreg_node import FeatureSpec
    from mpreg_recorder.feature import Recorder

REPLAY = CommandSpec("replay", "Replay a node's flight recording.", "mpreg_recorder.command:command", "Operate")


@hookimpl
def mpreg_features() -> "Sequence[FeatureSpec[Recorder]]":
    """The feature `recorder`."""
    from mpreg_node import FeatureSpec
    from mpreg_recorder.api import RecorderApi
    from mpreg_recorder.feature import NAME, Recorder, watch

    summary = "Flight recorder: keeps the node's recent inputs for replay."
    return (FeatureSpec(name=NAME, summary=summary, create=Recorder, api=RecorderApi, watch=watch),)


@hookimpl
def mpreg_commands() -> Sequence[CommandSpec]:
    """The command `replay`."""
    return (REPLAY,)
