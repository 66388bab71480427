"""Runs git non-interactively and with a timeout. The CLI uses this module too, so trio is imported lazily."""

import os
import subprocess
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import IO, Final

from coterie.formats.secret_url import redact_logins
from coterie_protocols.errors import UserError

QUERY_S_MAX: Final = 10.0
GIT_S_MAX: Final = 60.0
OUTPUT_BYTES_MAX: Final = 64 * 1024 * 1024
"""The limit on output that the daemon reads. Anyone who can push to a repository controls the size of that output."""
_NON_INTERACTIVE_ENV: Final = {
    "GIT_TERMINAL_PROMPT": "0",
    "GIT_ASKPASS": "true",
    "SSH_ASKPASS": "true",
    "GCM_INTERACTIVE": "never",
    "GIT_OPTIONAL_LOCKS": "0",
    "LC_ALL": "C.UTF-8",
}
_SAFE_CONFIG: Final = ("safe.directory=*", "core.hooksPath=/dev/null", "core.fsmonitor=false", "core.quotePath=false")
"""Settings that make git accept a repository of any owner, but never run the repository's programs.

The ownership check is unnecessary because the daemon's operator configured the repository.
"""
_REPOSITORY_VARIABLES: Final = frozenset(
    ("GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE", "GIT_OBJECT_DIRECTORY", "GIT_COMMON_DIR", "GIT_PREFIX")
)
"""The variables that git sets for hooks. If inherited, they would redirect git to the hook's repository."""
_EMPTY_ENV: Final[Mapping[str, str]] = {}


class GitFailed(Exception):
    """A git command failed. The message is git's error output."""

    def __init__(self, message: str, code: int | None = None) -> None:
        super().__init__(message)
        self.code = code


async def git(
    *arguments: str,
    timeout_s: float,
    env: Mapping[str, str] | None = None,
    stdin: str = "",
    base_env: Mapping[str, str] | None = None,
) -> str:
    """Run git for the daemon and return its output. Raise GitFailed with the relevant line of the error.

    `env` is added to the daemon's environment, or to `base_env` if that is given.
    """
    import trio

    command = ["git", *(word for setting in _SAFE_CONFIG for word in ("-c", setting)), *arguments]
    try:
        with trio.fail_after(timeout_s):
            result = await _run(command, {**_build_environment(base_env), **(env or {})}, stdin)
    except trio.TooSlowError:
        raise GitFailed(f"git timed out after {timeout_s:g} s") from None
    if result is None:
        raise GitFailed("git is not installed")
    if result.returncode != 0:
        raise GitFailed(redact_logins(_extract_reason(_get_error_output(result).splitlines()), arguments))
    if len(result.stdout) > OUTPUT_BYTES_MAX:
        raise GitFailed(f"git's output exceeds {OUTPUT_BYTES_MAX} bytes")
    return result.stdout.decode("utf-8", "replace")


async def _run(command: list[str], env: Mapping[str, str], stdin: str) -> subprocess.CompletedProcess[bytes] | None:
    """Run a command, discarding output beyond roughly OUTPUT_BYTES_MAX. Return None if the program is missing."""
    import trio

    output, errors = bytearray(), bytearray()

    async def gather(stream: trio.abc.ReceiveStream, buffer: bytearray) -> None:
        async for chunk in stream:
            if len(buffer) <= OUTPUT_BYTES_MAX:
                buffer += chunk

    pipes = {"stdin": stdin.encode(), "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    async with trio.open_nursery() as nursery:
        try:
            process = await nursery.start(partial(trio.run_process, command, **pipes, check=False, env=env, cwd="/"))
        except FileNotFoundError:
            return None
        nursery.start_soon(gather, process.stdout, output)
        nursery.start_soon(gather, process.stderr, errors)
    return subprocess.CompletedProcess(command, process.returncode, bytes(output), bytes(errors))


def run_git(
    directory: Path,
    *arguments: str,
    timeout_s: float,
    stdin: str = "",
    out: IO[bytes] | None = None,
    environment: Mapping[str, str] = _EMPTY_ENV,
) -> str:
    """Run git in a user's directory and return its output, or write the output to `out`.

    This call blocks. Raise GitFailed on failure.
    """
    try:
        result = subprocess.run(
            ["git", "-C", str(directory), *arguments],
            input=os.fsencode(stdin),
            stdout=out or subprocess.PIPE,
            stderr=subprocess.PIPE,
            timeout=timeout_s,
            env={**_build_environment(), **environment},
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise GitFailed(f"git timed out after {timeout_s:g} s") from None
    except FileNotFoundError:
        raise GitFailed("git is not installed") from None
    if result.returncode != 0:
        raise GitFailed(_get_error_output(result), result.returncode)
    return os.fsdecode(result.stdout or b"")


def query_git(directory: Path, *arguments: str, timeout_s: float = QUERY_S_MAX) -> str:
    """Run git and return its stripped output, or an empty string if it fails."""
    try:
        return run_git(directory, *arguments, timeout_s=timeout_s).strip(" \t\r\n")  # a ref can end with U+00A0
    except GitFailed:
        return ""


def find_source_root(workflow: Path) -> Path:
    """Return the root of the work tree that contains `workflow`.

    Outside git, return the parent of `.github` for a file in `.github/workflows`, and otherwise the file's directory.
    """
    directory = workflow.resolve().parent
    top = run_git_if_repository(directory, "rev-parse", "--show-toplevel")
    if top is not None:
        return Path(top.removesuffix("\n"))
    return directory.parent.parent if directory.parts[-2:] == (".github", "workflows") else directory


def run_git_if_repository(directory: Path, *arguments: str) -> str | None:
    """Run git and return its output, or None outside a work tree. Raise UserError if the work tree is unreadable."""
    try:
        return run_git(directory, *arguments, timeout_s=GIT_S_MAX)
    except GitFailed as error:
        # Falling back to the plain directory would pack ignored files, so make sure that this is not a work tree.
        if any((ancestor / ".git").exists() for ancestor in (directory, *directory.parents)):
            message = f"cannot read the git work tree that contains {directory}: {error}"
            raise UserError(message, "run `git status` in that directory for details") from None
        return None


def _build_environment(base_env: Mapping[str, str] | None = None) -> dict[str, str]:
    environ = os.environ if base_env is None else base_env
    return {
        **{name: value for name, value in environ.items() if name not in _REPOSITORY_VARIABLES},
        **_NON_INTERACTIVE_ENV,
        "GIT_SSH_COMMAND": f"{environ.get('GIT_SSH_COMMAND') or 'ssh'} -o BatchMode=yes",
    }


def _get_error_output(result: subprocess.CompletedProcess[bytes]) -> str:
    return os.fsdecode(result.stderr).strip() or f"git exited with code {result.returncode}"


def _extract_reason(lines: list[str]) -> str:
    """Return the line that states the error, skipping the advice that git prints after it."""
    line = next((line for line in lines if line.lower().startswith(("fatal: ", "error: "))), lines[-1])
    return line.removeprefix("fatal: ").rstrip(".")
