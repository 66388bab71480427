"""A machine's mirror of the model forge, which answers the Git commands of a poll from memory."""

import hashlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import trio

from coterie.forge.repositories.git import GitReadError, GitRepository
from simulation.delivery.forge import ModelForge


@dataclass(slots=True)
class Mirror:
    """Every commit has the same `files`. Each command takes `command_s`."""

    forge: ModelForge
    machine: str
    files: Mapping[str, str]
    command_s: float = 0.002
    on_news: Callable[[], None] = lambda: None
    """Called when a fetch has changed a ref, and the poller has yet to record that."""
    _refs: Mapping[str, str] = field(default_factory=dict[str, str])
    _pull_refs: Mapping[str, str] = field(default_factory=dict[str, str])
    _parents: dict[str, tuple[str, ...]] = field(default_factory=dict[str, tuple[str, ...]])

    async def fetch(self, refspecs: Sequence[str]) -> GitRepository:
        revision = await self.forge.read(self.machine)
        if isinstance(revision, int):
            raise GitReadError(f"the requested URL returned error: {revision}")
        tips = [pull.head for pull in revision.pulls.values()] if refspecs else revision.refs.values()
        self._parents |= {commit: self.forge.parents[commit] for commit in _walk(tips, self.forge.parents)}
        if refspecs:
            self._pull_refs = {f"refs/pull/{number}/head": pull.head for number, pull in revision.pulls.items()}
        if not refspecs and self._refs != revision.refs:
            self._refs = revision.refs
            self.on_news()
        return _MirrorRepository(Path(self.machine), self)

    def run(self, arguments: Sequence[str], stdin: str) -> str:
        """Return the output of a command. Raise KeyError if it names a commit that has not been fetched."""
        blobs = {hashlib.sha256(text.encode()).hexdigest(): (path, text) for path, text in self.files.items()}
        match arguments:
            case ["for-each-ref", *_]:
                return "".join(f"{ref}\0{commit}\0\n" for ref, commit in sorted(self._refs.items()))
            case ["ls-tree", "-z", "-l", commit, *_] if commit in self._parents:
                return "".join(f"100644 blob {blob} {len(text)}\t{path}\0" for blob, (path, text) in blobs.items())
            case ["cat-file", "blob", blob]:
                return blobs[blob][1]
            case ["cat-file", "-t", commit]:
                return "commit" if commit in self._parents else ""
            case ["cat-file", "--batch-check=%(objecttype)"]:
                return "commit\n" if stdin.strip() in self._parents else f"{stdin.strip()} missing\n"
            case ["rev-list", "--topo-order", *_, commit, "--stdin"]:
                return self._list_commits(commit, stdin.split())
            case ["rev-list", "--max-count=1", commit, excluded]:
                return self._list_commits(commit, [excluded])
            case ["rev-list", "--parents", *_]:  # the forge publishes no merge commits
                return ""
            case ["rev-list", "--count", commit, excluded, "--"]:
                return str(len(self._list_commits(commit, [excluded]).split()))
            case ["rev-parse", "--verify", "-q", ref] if ref.startswith("refs/pull/"):
                return self._pull_refs.get(ref, "")
            case ["rev-parse", "--verify", "-q", commit]:
                return "\n".join(self._parents[commit.removesuffix("^")])
            case ["log", "--max-count=1", "--format=%ct", _, "--"]:
                return "0"
            case ["log", "--max-count=1", _, commit, "--"] if commit in self._parents:
                return "\0".join((commit, commit, "2025-06-15T00:00:00Z", *("ada", "ada@forge.test") * 2, "Work", "\1"))
            case ["diff", *_]:
                return "README.md\0"
            case ["merge-base", one, other]:
                shared = _walk([one], self._parents)
                return next((commit for commit in _walk([other], self._parents) if commit in shared), "")
            case ["merge-tree", *_]:
                return "1\0tree\0"
            case ["commit-tree", "-p", base, "-p", head, *_]:
                merge = hashlib.sha256(f"{base} {head}".encode()).hexdigest()[:40]
                self._parents[merge] = base, head
                return merge
            case _:
                raise AssertionError(f"the mirror cannot run: git {' '.join(arguments)}")

    def _list_commits(self, tip: str, exclusions: Sequence[str]) -> str:
        known = (item[1:] for item in exclusions if item[1:] in self._parents)
        excluded = _walk(known, self._parents)
        return "\n".join(commit for commit in _walk([tip], self._parents) if commit not in excluded)


@dataclass(frozen=True, slots=True)
class _MirrorRepository(GitRepository):
    mirror: Mirror

    async def run_git(self, *arguments: str, stdin: str = "", environ: Mapping[str, str] | None = None) -> str:
        # A run's title and the tree of its head affect no guarantee, so they are not simulated.
        if "--format=%s" in arguments or arguments[-1].endswith("^{tree}"):
            return ""
        await trio.sleep(self.mirror.command_s)
        try:
            return self.mirror.run(arguments, stdin)
        except KeyError as error:
            raise GitReadError(f"bad object {error}") from None


def _walk(tips: Iterable[str], parents: Mapping[str, tuple[str, ...]]) -> dict[str, None]:
    """Return the commits and their ancestors, newest first."""
    found: dict[str, None] = {}
    queue = list(tips)
    for commit in queue:  # the list grows during the loop
        if commit not in found:
            found[commit] = None
            queue += parents[commit]
    return found
