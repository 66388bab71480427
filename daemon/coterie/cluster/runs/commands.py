"""Recognizes the runs of commands and lists, whose views leave out their jobs."""

from coterie.formats.generated_steps import COMMAND_DIRECTORY, COMMAND_JOB
from coterie_protocols.scheduling.lists.jobs import is_dispatcher
from coterie_protocols.scheduling.runs.run import Run


def is_command(run: Run) -> bool:
    return run.origin is not None and run.origin.file[1].startswith(COMMAND_DIRECTORY) and COMMAND_JOB in run.specs


def is_command_or_map(run: Run) -> bool:
    return is_command(run) or any(map(is_dispatcher, run.specs.values()))
