"""Command aliases, including those of gh, docker and nomad. Imported only for an unknown command."""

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
    **dict.fromkeys(("repo", "repos", "repositories"), "repository"),
    **{f"{name}{verb}": "peer list" for name in ("machines", "peers", "nodes", "members") for verb in ("", " list")},
    **dict.fromkeys(("schedules", "schedule list", "schedules list", "cron list"), "workflow registered"),
    **dict.fromkeys(("runs", "runs list", "jobs", "history"), "workflow list"),
    "machine": "peer",
    "secrets": "secret",
    "settings": "config",
    "log": "workflow logs",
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
"""Maps the first one or two arguments to the equivalent command."""

_SCHEDULE_ADVICE: Final = (
    "to schedule a command: coterie exec --cron CRON --name NAME -- COMMAND\n"
    "      to schedule a workflow: coterie register FILE\n"
    "      to list schedules: coterie registered\n"
    "      to remove one: coterie unregister NAME"
)
ADVICE: Final[Mapping[str, str]] = {
    "job": "to run on the coterie: coterie submit FILE; to run locally: coterie run FILE",
    "dispatch": "to run on the coterie: coterie submit FILE; to run locally: coterie run FILE",
    "deploy": "to run on the coterie: coterie submit FILE; to run locally: coterie run FILE",
    "login": "machines join with a token: run `coterie invite` here, then `coterie join TOKEN` on the new machine",
    "auth": "machines join with a token: run `coterie invite` here, then `coterie join TOKEN` on the new machine",
    "rm": "old runs are deleted automatically; to stop a run: coterie cancel RUN",
    **dict.fromkeys(("id", "whoami"), "for this machine's name and peer ID: coterie status"),
    **dict.fromkeys(("schedule", "cron"), _SCHEDULE_ADVICE),
    **dict.fromkeys(("map", "each", "parallel"), "to run a command for each line: coterie exec --each FILE -- COMMAND"),
    "results": "for a command: coterie output RUN; for files: coterie download RUN",
    "drain": "to stop this machine from taking jobs: coterie peer drain",
    "node": "to list machines: coterie peer list",
}
"""Hints for commands that do not exist or are ambiguous."""

ADVICE_WITH_ARGUMENT: Final[Mapping[str, str]] = {"start": ADVICE["job"], "stop": "to stop a run: coterie cancel RUN"}
"""Hints for `start` and `stop` with an argument. Here they control the daemon, but in other tools they act on a job."""


class ResolvedAlias(NamedTuple):
    """The target command, the alias as typed, and the remaining arguments; or a hint if there is no target."""

    command: Sequence[str]
    typed: str
    arguments: Sequence[str]
    advice: str = ""


def resolve_alias(arguments: Sequence[str]) -> ResolvedAlias:
    """Resolve an alias at the start of `arguments`. An unknown word gives an empty command and no hint."""
    first, first_two = arguments[0], " ".join(arguments[:2])
    if first_two in ALIASES and len(arguments) > 1 and not (first == "run" and os.path.exists(arguments[1])):
        return ResolvedAlias(ALIASES[first_two].split(" "), first_two, arguments[2:])
    if first in ADVICE_WITH_ARGUMENT and len(arguments) > 1 and not arguments[1].startswith("-"):
        return ResolvedAlias((), first_two, (), ADVICE_WITH_ARGUMENT[first])
    if first in ALIASES:
        return ResolvedAlias(ALIASES[first].split(" "), first, arguments[1:])
    return ResolvedAlias((), first, (), ADVICE.get(first, ""))
