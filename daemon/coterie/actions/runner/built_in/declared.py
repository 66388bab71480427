"""Declares the actions that features implement, so that no runner looks for them on a forge."""

from typing import Final

from coterie.actions.runner.built_in.action import ActionCall, ActionFailed, BuiltInAction
from coterie.formats.saved_output import OUTPUTS_INPUT
from coterie_protocols.names import SAVE_AFTER_STOP


async def _refuse(call: ActionCall) -> None:
    raise ActionFailed("this runner lacks the feature that implements the action; submit the workflow to a daemon")


STATE: Final = BuiltInAction(
    main=_refuse, inputs=("path", "every", "name", SAVE_AFTER_STOP, OUTPUTS_INPUT), enters_container=True
)
ENGINE: Final = BuiltInAction(main=_refuse)
PILOT: Final = BuiltInAction(main=_refuse, inputs=("executor", "jobs", "serial"))
