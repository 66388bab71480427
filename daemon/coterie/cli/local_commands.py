"""Refuses the commands that a client without a daemon cannot run."""

import os
import shlex
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path
from typing import Final

import click

from coterie.system.installation import require_linux
from coterie.system.locations import parse_remote_socket
from coterie_protocols.errors import UserError

LOCAL_COMMANDS: Final = frozenset(
    {
        *("init", "join", "leave", "up", "restart", "down", "service", "doctor", "backup", "restore", "policy"),
        *("config", "peer renew", "repository watch", "repository unwatch", "github app", "github runners"),
    }
)
"""They use the files or the process of this machine's daemon."""
LINUX_COMMANDS: Final = LOCAL_COMMANDS | {
    *("act", "disk", "testnet", "repository", "github", "image", "p2p", "p2p-workflow"),
    *("workflow run", "workflow plan", "workflow tags"),
}
"""They run jobs here, or need the daemon's dependencies."""


def check_command(context: click.Context, words: Sequence[str]) -> None:
    """Raise UserError. `words` are the command, without any alias, and its arguments."""
    names = {words[0], " ".join(words[:2])}
    is_shared_setting = words[0] == "config" and "--shared" in words
    if names & LOCAL_COMMANDS and not is_shared_setting and {"-h", "--help"}.isdisjoint(words):
        remote = parse_remote_socket(Path(_find_socket(context, words)))
        if remote is not None:
            name = min(names & LOCAL_COMMANDS)
            raise UserError(
                f"`coterie {name}` acts on this machine, but the daemon is on {remote.destination}",
                f"run it there: ssh -t {remote.destination} {shlex.quote(_format_for_login_shell(words))}",
            )
    for name in names & LINUX_COMMANDS:
        require_linux(f"`coterie {name}`")


def _format_for_login_shell(words: Sequence[str]) -> str:
    """The shell of SSH often lacks `~/.local/bin` in its PATH."""
    is_socket = [word == "--socket" or word.startswith("--socket=") for word in words]
    kept = (word for index, word in enumerate(words) if not is_socket[index] and words[index - 1] != "--socket")
    return f"PATH=~/.local/bin:$PATH coterie {shlex.join(kept)}"


def _find_socket(context: click.Context, words: Sequence[str]) -> str:
    """The command has not parsed its options yet."""
    values = [os.environ.get("COTERIE_SOCKET"), context.find_root().params.get("socket")]
    values += (value for option, value in pairwise(words) if option == "--socket")
    values += (word.removeprefix("--socket=") for word in words if word.startswith("--socket="))
    return str(next(filter(None, reversed(values)), ""))
