"""This machine's access to a repository."""

from dataclasses import dataclass
from pathlib import Path

from coterie.forge.credentials.tokens import Token
from coterie.forge.hosts import Host
from coterie_protocols.scheduling.repositories import Repository


@dataclass(frozen=True, slots=True)
class RepositoryAccess:
    """How to reach a repository that this machine's owner added or allowed.

    Use `repository` instead of the record in the clock: any poller can rewrite the record, whereas this machine has
    checked these names itself. `git_dir` is a directory's own Git directory, or the mirror, which may not exist yet.
    `host` is None unless the repository is on a forge.
    """

    repository: Repository
    url: str
    git_dir: Path
    host: Host | None = None
    token: Token | None = None
    allows_job_token: bool = False
