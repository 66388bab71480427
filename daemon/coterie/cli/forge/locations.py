"""The repository and the token that a user gives to a command."""

import os
import sys
from pathlib import Path
from typing import Final

import click

from coterie.cli.options import to_daemon_path
from coterie_protocols.errors import UserError

TOKEN_CHARS_MAX: Final = 4096


def resolve_location(location: str | None) -> str:
    """Return a URL, or an absolute path, which the daemon needs because it has another working directory."""
    from coterie.source.git.git_command import query_git

    directory = Path.cwd()
    if location is None:
        root = query_git(directory, "rev-parse", "--show-toplevel") or query_git(
            directory, "rev-parse", "--absolute-git-dir"
        )
        if not root:
            raise UserError("this directory is not in a Git repository", "give the repository's URL or path")
        directory = Path(root)
        location = query_git(directory, "remote", "get-url", "origin") or root
    location = location.strip()
    path = directory / os.path.expanduser(location)
    is_path = location.startswith(("/", ".", "~")) or (bool(location) and os.path.exists(path))
    return to_daemon_path(Path(os.path.abspath(path))) if is_path else location


def read_token() -> str:
    text: str = (
        click.prompt("Token", hide_input=True, err=True) if sys.stdin.isatty() else sys.stdin.read(TOKEN_CHARS_MAX)
    )
    if not (token := text.removeprefix("\ufeff").strip()):
        raise UserError("standard input has no token", "for example: coterie repository add URL --with-token < FILE")
    return token
