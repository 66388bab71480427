"""Runs git: it never asks anybody anything, and never takes longer than it may. Commands use this too, without trio."""

import os
import re
import subprocess
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import IO, Final

from coterie_protocols.errors import UserError

ASK_S_MAX: Final = 10.0
GIT_S_MAX: Final = 60.0
PRINTED_BYTES_MAX: Final = 64 * 1024 * 1024
"""The output that the daemon reads: whoever pushes to a repository decides how much there is to tell of it."""
_QUIET: Final = {
    "GIT_TERMINAL_PROMPT": "0",
    "GIT_ASKPASS": "true",
    "SSH_ASKPASS": "true",
    "GCM_INTERACTIVE": "never",
    "GIT_SSH_COMMAND": "ssh -o BatchMode=yes",
    "GIT_OPTIONAL_LOCKS": "0",
    "LC_ALL": "C.UTF-8",
}
_SAFE: Final = ("safe.directory=*", "core.hooksPath=/dev/null", "core.fsmonitor=false", "core.quotePath=false")
"""Whoever runs the daemon named the repositories, so they are trusted whoever owns them, but not their programs."""
_OF_ANOTHER: Final = frozenset(
    ("GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE", "GIT_OBJECT_DIRECTORY", "GIT_COMMON_DIR", "GIT_PREFIX")
)
"""Variables that git sets for its hooks: with them git would look at that repository alone."""
_NOTHING: Final[Mapping[str, str]] = {}
_REPOSITORY: Final = re.compile(r"[:/]([^/:]+/[^/]+?)(?:\.git)?/?$")


class GitFailed(Exception):
    """Git could not do it; the text is what it says."""


async def git(*arguments: str, timeout_s: float, env: Mapping[str, str] | None = None, stdin: str = "") -> str:
    """Runs git for the daemon and returns its output. Raises GitFailed with the line that tells why."""
    import trio

    command = ["git", *(word for setting in _SAFE for word in ("-c", setting)), *arguments]
    try:
        with trio.fail_after(timeout_s):
            done = await _run(command, {**_environment(), **(env or {})}, stdin)
    except trio.TooSlowError:
        raise GitFailed(f"git took more than {timeout_s:g} s") from None
    if done is None:
        raise GitFailed("git is not installed")
    if done.returncode != 0:
        raise GitFailed(_reason(_told(done).splitlines()))
    if len(done.stdout) > PRINTED_BYTES_MAX:
        raise GitFailed(f"git printed more than {PRINTED_BYTES_MAX} bytes")
    return done.stdout.decode("utf-8", "replace")


async def _run(command: list[str], env: Mapping[str, str], stdin: str) -> subprocess.CompletedProcess[bytes] | None:
    """Runs a command, and keeps little more than PRINTED_BYTES_MAX of its output; None if there is no such program."""
    import trio

    printed, errors = bytearray(), bytearray()

    async def gather(stream: trio.abc.ReceiveStream, kept: bytearray) -> None:
        async for chunk in stream:
            if len(kept) <= PRINTED_BYTES_MAX:
                kept += chunk

    pipes = {"stdin": stdin.encode(), "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    async with trio.open_nursery() as nursery:
        try:
            process = await nursery.start(partial(trio.run_process, command, **pipes, check=False, env=env, cwd="/"))
        except FileNotFoundError:
            return None
        nursery.start_soon(gather, process.stdout, printed)
        nursery.start_soon(gather, process.stderr, errors)
    return subprocess.CompletedProcess(command, process.returncode, bytes(printed), bytes(errors))


def run_git(
    folder: Path,
    *arguments: str,
    timeout_s: float,
    stdin: str = "",
    out: IO[bytes] | None = None,
    environment: Mapping[str, str] = _NOTHING,
) -> str:
    """Runs git in a user's folder and returns its output, unless that goes to `out`. Blocks. Raises GitFailed."""
    try:
        done = subprocess.run(
            ["git", "-C", str(folder), *arguments],
            input=os.fsencode(stdin),
            stdout=out or subprocess.PIPE,
            stderr=subprocess.PIPE,
            timeout=timeout_s,
            env={**_environment(), **environment},
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise GitFailed(f"git took more than {timeout_s:g} s") from None
    except FileNotFoundError:
        raise GitFailed("git is not installed") from None
    if done.returncode != 0:
        raise GitFailed(_told(done))
    return os.fsdecode(done.stdout or b"")


def ask_git(folder: Path, *arguments: str, timeout_s: float = ASK_S_MAX) -> str:
    """Runs git and returns its output without blanks around it; empty where git has no answer."""
    try:
        return run_git(folder, *arguments, timeout_s=timeout_s).strip()
    except GitFailed:
        return ""


def source_root(workflow: Path) -> Path:
    """The top of the git work tree that holds `workflow`, else the folder where the file or its `.github` lies."""
    folder = workflow.resolve().parent
    top = git_or_none(folder, "rev-parse", "--show-toplevel")
    if top is not None:
        return Path(top.removesuffix("\n"))
    return folder.parent.parent if folder.parts[-2:] == (".github", "workflows") else folder


def git_or_none(folder: Path, *arguments: str) -> str | None:
    """Runs git and returns its answer, None outside of work trees. Raises UserError for one that git cannot read."""
    try:
        return run_git(folder, *arguments, timeout_s=GIT_S_MAX)
    except GitFailed as error:
        # Falling back to the plain folder would pack what git ignores, so it must really be none of git's.
        if any((place / ".git").exists() for place in (folder, *folder.parents)):
            message = f"{folder} lies in a git work tree that cannot be read: {error}"
            raise UserError(message, "try `git status` there") from None
        return None


def repository_in(url: str) -> str:
    """The `owner/name` in an origin such as git@host:owner/name.git; empty where there is none."""
    found = _REPOSITORY.search(url)
    return found[1] if found else ""


def _environment() -> dict[str, str]:
    return {**{name: value for name, value in os.environ.items() if name not in _OF_ANOTHER}, **_QUIET}


def _told(done: subprocess.CompletedProcess[bytes]) -> str:
    return os.fsdecode(done.stderr).strip() or f"git ended with exit code {done.returncode}"


def _reason(lines: list[str]) -> str:
    """Advice follows the line that says what went wrong."""
    line = next((line for line in lines if line.lower().startswith(("fatal: ", "error: "))), lines[-1])
    return line.removeprefix("fatal: ").rstrip(".")
