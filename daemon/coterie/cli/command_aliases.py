"""Other words for our commands, also those of gh, docker and nomad. Imported when a word is no command of ours."""

import os
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from coterie.cli.workflow.group import COMMANDS as OF_WORKFLOW
from coterie.cli.workflow.group import SYNONYMS

ALIASES: Final[Mapping[str, str]] = {
    **{name: f"workflow {name}" for commands in OF_WORKFLOW.values() for name in commands},
    **{name: f"workflow {command}" for name, command in SYNONYMS.items()},
    "start": "up",
    "stop": "down",
    "info": "status",
    "run list": "workflow list",
    "run view": "workflow status",
    "run watch": "workflow watch",
    "run cancel": "workflow cancel",
    "run rerun": "workflow rerun",
    "run download": "workflow download",
    "job status": "workflow status",
    "job stop": "workflow cancel",
    "job plan": "workflow plan",
    "alloc logs": "workflow logs",
    "node status": "peer list",
    "node list": "peer list",
    "node ls": "peer list",
    "server members": "peer list",
    "node rm": "peer remove",
    "swarm leave": "leave",
}
"""The first word, or two, and the command that does the same."""

ADVICE: Final[Mapping[str, str]] = {
    "exec": "nothing can be started inside a job; read what it prints: coterie logs RUN JOB --follow",
    "job": "on the coterie: coterie submit FILE; right here: coterie run FILE",
    "dispatch": "on the coterie: coterie submit FILE; right here: coterie run FILE",
    "deploy": "on the coterie: coterie submit FILE; right here: coterie run FILE",
    "login": "machines join with a token: coterie invite, and there coterie join TOKEN",
    "auth": "machines join with a token: coterie invite, and there coterie join TOKEN",
    "restart": "the daemon: coterie stop, then coterie start; a run: coterie rerun RUN",
    "rm": "old runs go by themselves; stop one: coterie cancel RUN",
    "node": "the machines: coterie peer list",
}
"""Advice for words that are no command, or could mean more than one."""

WITH_ARGUMENT: Final[Mapping[str, str]] = {"start": ADVICE["job"], "stop": "to stop a run: coterie cancel RUN"}
"""Words that mean the daemon here, but with an argument something else elsewhere."""


class MeantCommand(NamedTuple):
    """The command that was meant, the words that named it, and its own arguments; or else advice."""

    command: Sequence[str]
    typed: str
    rest: Sequence[str]
    advice: str = ""


def meant_command(arguments: Sequence[str]) -> MeantCommand:
    """Translates the arguments of `coterie`; empty and without advice if nothing is known."""
    first, two = arguments[0], " ".join(arguments[:2])
    if two in ALIASES and len(arguments) > 1 and not (first == "run" and os.path.exists(arguments[1])):
        return MeantCommand(ALIASES[two].split(" "), two, arguments[2:])
    if first in WITH_ARGUMENT and len(arguments) > 1 and not arguments[1].startswith("-"):
        return MeantCommand((), two, (), WITH_ARGUMENT[first])
    if first in ALIASES:
        return MeantCommand(ALIASES[first].split(" "), first, arguments[1:])
    return MeantCommand((), first, (), ADVICE.get(first, ""))
