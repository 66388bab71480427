"""Gives a step the directory of its named state. In a job, the runner has restored it, and saves it afterward."""

import re
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Final

from coterie.engine.context import CONTEXT, ExecutionContext
from coterie.engine.failures import ConfigurationFailure
from coterie.engine.settings import EngineSettings
from coterie.system.local_state import get_local_state_dir, lock_local_state
from coterie_protocols.names import STATE_NAME_PATTERN, STATE_NAME_RULE

FILES_DIR: Final = "files"


@asynccontextmanager
async def enter_state(
    settings: EngineSettings, name: str, context: ExecutionContext
) -> AsyncGenerator[ExecutionContext]:
    if settings.refuses_state:  # a state of this machine alone would look like the coterie's, but be empty
        raise ConfigurationFailure(f"the state {name} needs a job: submit the workflow with placement 'job' or 'run'")
    if not re.fullmatch(STATE_NAME_PATTERN, name):
        raise ConfigurationFailure(f"{name!r} is not a valid name for a state: {STATE_NAME_RULE}")
    directory = (settings.state_root or get_local_state_dir()) / name
    async with lock_local_state(directory, context.heartbeat):
        (directory / FILES_DIR).mkdir(exist_ok=True)
        context = replace(context, state_dir=directory / FILES_DIR)
        CONTEXT.set(context)
        yield context
