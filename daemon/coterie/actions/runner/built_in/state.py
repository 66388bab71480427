"""Declares `coterie/state`, so that no runner looks for it on a forge. `coterie.features.state` implements it."""

from typing import Final

from coterie.actions.runner.built_in.action import ActionCall, ActionFailed, BuiltInAction


async def _refuse(call: ActionCall) -> None:
    raise ActionFailed("this installation of Coterie was built without the feature `state`")


STATE: Final = BuiltInAction(main=_refuse, inputs=("path", "every"), enters_container=True)
