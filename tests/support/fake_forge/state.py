"""The state of a fake forge: owners, repositories and files."""

import hashlib
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

FIRST_PUSH_TIME = 1_790_000_000
"""The Unix time of the first push. Each later push is one second after the previous one."""


def compute_oid(kind: str, content: bytes) -> str:
    """Return the git object ID."""
    return hashlib.sha1(f"{kind} {len(content)}\0".encode() + content).hexdigest()


def format_rfc3339(seconds: int) -> str:
    """Format a Unix time as GitHub does."""
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


@dataclass
class Repo:
    """A repository. `files` is the content of its default branch. If `fails` is set, all requests for it fail."""

    owner: str
    name: str
    id: int
    files: dict[str, bytes] = field(default_factory=dict)
    pushed_at: int = FIRST_PUSH_TIME
    commit: str = "0" * 40
    branch: str = "main"
    private: bool = False
    archived: bool = False
    fork: bool = False
    mirror: bool = False
    fails: bool = False
    unregistered: set[str] = field(default_factory=set)
    """The workflows that GitHub neither lists nor finds. Source: trsdn/mcp-server-visio#12."""
    disabled: set[str] = field(default_factory=set)
    """The paths of the disabled workflows."""
    statuses: list[dict[str, Any]] = field(default_factory=list)
    checks: list[dict[str, Any]] = field(default_factory=list)
    comments: list[dict[str, Any]] = field(default_factory=list)
    """Comments on commits."""
    issue_comments: list[dict[str, Any]] = field(default_factory=list)
    """Comments on issues and pull requests. `reactions` lists the contents of the reactions."""
    collaborators: dict[str, str] = field(default_factory=dict)
    """The permission of each login."""
    pulls: list[dict[str, Any]] = field(default_factory=list)
    """Pull requests, each with at least `number`, `state`, `head` and `base`."""
    releases: list[dict[str, Any]] = field(default_factory=list)
    """Releases, each with at least `id` and `tag_name`, oldest first."""
    has_app: bool = True
    """Whether the test's GitHub App is installed."""
    protection: list[dict[str, Any]] | None = None
    """The required checks of the default branch's protection rule, if it has one."""
    rules: list[dict[str, Any]] = field(default_factory=list)
    """The rules of a ruleset for the default branch."""
    required_deployments: list[str] = field(default_factory=list)
    """Those of the protection rule. Source: GitHub's GraphQL schema, BranchProtectionRule."""
    ruled_branches: list[str] = field(default_factory=list)
    """Other branches to which that ruleset applies."""
    has_actions: bool = True
    has_pull_requests: bool = True
    environments: list[dict[str, Any]] = field(default_factory=list)
    variables: dict[str, dict[str, str]] = field(default_factory=dict)
    """By environment, or "" for the repository."""
    runs: list[dict[str, Any]] = field(default_factory=list)
    """The runs of the forge's own Actions."""
    access_level: str = "none"
    """Who may use the repository's actions and reusable workflows."""
    default_permissions: str = "read"
    pusher: str = "ada"
    pushers: dict[str, str] = field(default_factory=dict)
    """Who pushed each commit of the default branch, oldest first."""

    def start_actions(self, event: str, commit: str, *files: str) -> None:
        """Record successful runs of those workflows that are not disabled."""
        times = {"run_started_at": format_rfc3339(self.pushed_at), "updated_at": format_rfc3339(self.pushed_at + 90)}
        result = {"event": event, "head_sha": commit, "status": "completed", "conclusion": "success", **times}
        paths = (f".github/workflows/{file}" for file in files)
        for path in (path for path in paths if path not in self.disabled):
            self.runs.append({"path": path, "run_number": 1 + sum(run["path"] == path for run in self.runs), **result})

    @property
    def full_name(self) -> str:
        """The name with its owner, such as `acme/app`."""
        return f"{self.owner}/{self.name}"

    def list_entries(self, directory: str) -> dict[str, bytes | None]:
        """Map the names in a directory to file contents, or to None for subdirectories."""
        descendants = {
            path.removeprefix(f"{directory}/"): text
            for path, text in self.files.items()
            if path.startswith(f"{directory}/")
        }
        return {path.partition("/")[0]: None if "/" in path else text for path, text in sorted(descendants.items())}

    def compute_tree_oid(self, directory: str) -> str:
        """Return an ID that changes whenever anything under the directory changes."""
        descendants = [
            f"{path} {compute_oid('blob', text)}"
            for path, text in self.files.items()
            if path.startswith(f"{directory}/")
        ]
        return compute_oid("tree", "\n".join(sorted(descendants)).encode())


@dataclass
class ForgeState:
    """All repositories, keyed by lowercase `owner/name`. If `git_root` is set, they can also be cloned."""

    repos: dict[str, Repo] = field(default_factory=dict)
    users: set[str] = field(default_factory=set)
    """The owners that are users. All other owners are organizations."""
    repository_secrets: dict[str, list[str]] = field(default_factory=dict)
    organization_secrets: dict[str, str] = field(default_factory=dict)
    """The visibility of each secret, by name."""
    accounts: dict[str, int] = field(default_factory=dict)
    """The IDs of the people, by login."""
    teams: dict[str, dict[str, str]] = field(default_factory=dict)
    """For each `org/slug`, the state of each login's membership."""
    git_root: Path | None = None
    pushes: int = 0

    def push(self, full_name: str, files: Mapping[str, str | bytes | None], **attributes: Any) -> Repo:
        """Commit files to the default branch, creating the repository if necessary. A value of None deletes a file."""
        owner, _, name = full_name.partition("/")
        repo = self.repos.setdefault(full_name.lower(), Repo(owner, name, id=1000 + len(self.repos)))
        for key, value in attributes.items():
            setattr(repo, key, value)
        contents = {path: text.encode() if isinstance(text, str) else text for path, text in files.items()}
        repo.files = {path: text for path, text in {**repo.files, **contents}.items() if text is not None}
        self.pushes += 1
        repo.pushed_at = FIRST_PUSH_TIME + self.pushes
        repo.commit = (
            self._commit(repo) if self.git_root else compute_oid("commit", f"{full_name} {self.pushes}".encode())
        )
        repo.pushers[repo.commit] = repo.pusher
        return repo

    def list_repos(self, owner: str) -> list[Repo]:
        """Return the repositories of an owner, most recently pushed first."""
        repos = [repo for repo in self.repos.values() if repo.owner.lower() == owner.lower()]
        return sorted(repos, key=lambda repo: repo.pushed_at, reverse=True)

    def resolve_branch(self, repo: Repo, ref: str) -> str:
        """Return the commit of a branch, given its full name, or an empty string."""
        if self.git_root is None or not ref.startswith("refs/heads/"):
            return ""
        command = ["git", "-C", self.git_root / f"{repo.full_name}.git", "for-each-ref", "--format=%(objectname)", ref]
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()

    def refresh_merge_ref(self, repo: Repo, pull: Mapping[str, Any]) -> None:
        """Renew the test merge, which lags until someone asks for the pull request.

        Source: docs.github.com, "Using the REST API to interact with your Git database", on mergeability.
        """
        if self.git_root is None:
            return
        git = ["git", "-C", self.git_root / f"{repo.full_name}.git", "-c", "user.name=GitHub", "-c", "user.email=a@b"]
        base, head = repo.commit, pull["head"]["sha"]
        tree = subprocess.run([*git, "merge-tree", "--write-tree", base, head], capture_output=True, text=True)
        if tree.returncode == 0:  # otherwise they conflict
            command = [*git, "commit-tree", "-p", base, "-p", head, "-m", "Merge", tree.stdout.strip()]
            merge = subprocess.check_output(command, text=True).strip()
            subprocess.run([*git, "update-ref", f"refs/pull/{pull['number']}/merge", merge], check=True)

    def _commit(self, repo: Repo) -> str:
        assert self.git_root is not None
        git_dir = self.git_root / f"{repo.full_name}.git"
        if not git_dir.exists():
            subprocess.run(["git", "init", "-q", "--bare", f"--initial-branch={repo.branch}", git_dir], check=True)
        ref = f"refs/heads/{repo.branch}"
        parent = f"from {repo.commit}\n" if repo.commit.strip("0") else ""
        stream = (
            f"commit {ref}\ncommitter Ada <ada@example.org> {repo.pushed_at} +0000\ndata 4\npush\n{parent}deleteall\n"
        )
        import_data = stream.encode()
        for path, text in repo.files.items():
            import_data += f"M 100644 inline {path}\ndata {len(text)}\n".encode() + text + b"\n"
        subprocess.run(["git", "-C", git_dir, "fast-import", "--quiet", "--force"], input=import_data, check=True)
        command = ["git", "-C", git_dir, "rev-parse", ref]
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()
