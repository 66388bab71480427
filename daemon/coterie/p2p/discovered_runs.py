"""Asks the daemon to run a discovered workflow from a fresh clone of its repository."""

import hashlib
import os
import tempfile
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final, Literal

import trio

from coterie.cli.workflow.submission import build_submission
from coterie.client.calls.client import Client, DaemonNotRunning
from coterie.forge.credentials.tokens import find_token
from coterie.forge.hosts import Host
from coterie.forge.sync.mirrors import FETCH_S_MAX, Mirrors, RemoteRepository
from coterie.source.git.git_command import GitFailed, git
from coterie.system.wall_clock import unix_ms
from coterie_protocols.errors import UserError

KEY_CHARS_MAX: Final = 200

RunOutcome = Literal["started", "started earlier", "not allowed", "no daemon"]


@dataclass(frozen=True, slots=True)
class WorkflowDiscovery:
    """A workflow that is eligible to run peer to peer. `workflow_id` changes with the file's content.

    `host` is the forge, and `branch` is the repository's default branch.
    """

    owner: str
    repo: str
    workflow_id: str
    workflow_name: str
    workflow_path: str
    tags: list[str]
    created_at: float = field(default_factory=lambda: unix_ms() / 1000)
    host: Host | None = field(default=None, repr=False)
    branch: str = ""


async def start_run(client: Client, discovery: WorkflowDiscovery) -> RunOutcome:
    """Run the workflow once, if the daemon's policy allows its repository. Raise UserError if it cannot start."""
    if discovery.host is None:
        return "not allowed"
    repository = RemoteRepository(discovery.host, discovery.owner, discovery.repo, discovery.branch)
    key = discovery.workflow_id
    key = key if len(key) <= KEY_CHARS_MAX else hashlib.sha256(key.encode()).hexdigest()
    request = {"repository": repository.hosted_name, "branch": discovery.branch, "key": f"discovered/{key}"}
    try:
        status = client.start_discovered_run(request)
    except DaemonNotRunning:
        return "no daemon"
    if status["run"] or not status["allowed"]:
        return "started earlier" if status["run"] else "not allowed"
    with tempfile.TemporaryDirectory(prefix="coterie-") as directory:
        file = await _clone(repository, Path(directory), discovery)
        submit = await trio.to_thread.run_sync(partial(build_submission, client, file))
    client.start_discovered_run({**request, "submit": submit})
    return "started"


async def _clone(repository: RemoteRepository, directory: Path, discovery: WorkflowDiscovery) -> Path:
    """Check out the default branch under `directory`, and return the workflow file."""
    mirror = await Mirrors(directory / "mirrors").fetch(repository, await find_token(repository.host, os.environ))
    tree, run_git = directory / "tree", partial(git, timeout_s=FETCH_S_MAX)
    try:
        await run_git("clone", "--quiet", "--template=", str(mirror.git_dir), str(tree))
        await run_git(
            "-C", str(tree), "remote", "set-url", "origin", f"{repository.host.web}/{repository.full_name}.git"
        )
        version = await run_git("-C", str(tree), "rev-parse", f"HEAD:{discovery.workflow_path}")
    except GitFailed as error:
        raise UserError(f"cannot check out {repository.hosted_name}: {error}", "run the discovery again") from None
    if not version.startswith(discovery.workflow_id.rpartition("@")[2]):
        raise UserError("the workflow changed after it was discovered", "run the discovery again")
    return tree / discovery.workflow_path
