"""Checks that a job's push changes no workflow files, using a temporary repository that holds the pushed objects."""

import re
import subprocess
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import IO, Final

import trio

from coterie.features.relay.git.git_protocol import RefUpdate
from coterie.features.relay.git.ref_names import BRANCH, TAG, is_valid_ref
from coterie.source.git.git_command import GitFailed, git
from coterie.source.git.git_view import git_view
from coterie_protocols.dialects import WORKFLOW_DIRS
from coterie_protocols.formats.commit_ids import is_commit_id

GIT_S_MAX: Final = 900.0
NEW_COMMITS_MAX: Final = 10_000
_ABBREVIATED_ID: Final = re.compile("[0-9a-f]{7,63}")
_NO_WORKFLOWS: Final = ("",) * len(WORKFLOW_DIRS)


@dataclass(frozen=True, slots=True)
class Quarantine:
    """A temporary repository with the current branches and tags of the real one."""

    git_dir: Path

    async def run_git(self, *arguments: str, stdin: str = "", env: Mapping[str, str] | None = None) -> str:
        return await git(f"--git-dir={self.git_dir}", *arguments, timeout_s=GIT_S_MAX, stdin=stdin, env=env)

    async def import_pack(self, pack: IO[bytes]) -> None:
        """Import the pack that starts at the position of an unbuffered file. Raise GitFailed if it is invalid."""
        command = ["git", f"--git-dir={self.git_dir}", "index-pack", "--stdin", "--fix-thin", "--strict"]
        with trio.move_on_after(GIT_S_MAX):
            result = await trio.run_process(
                command, stdin=pack, stdout=subprocess.DEVNULL, capture_stderr=True, check=False
            )
            if not result.returncode:
                return
            raise GitFailed(result.stderr.decode(errors="replace"))
        raise GitFailed(f"git timed out after {GIT_S_MAX:g} s")

    async def resolve(self, names: Sequence[str]) -> list[str]:
        """Return the ID of each revision, or an empty string if it does not exist."""
        lines = await self.run_git("cat-file", "--batch-check=%(objectname)", stdin="".join(f"{n}\n" for n in names))
        return ["" if " " in line else line for line in lines.split("\n")[:-1]]

    async def read_ref(self, ref: str) -> str:
        """Return the value of exactly this ref, or an empty string. `resolve` would also try other meanings."""
        if not ref.startswith("refs/") or not is_valid_ref(ref):
            return ""
        listing = await self.run_git("for-each-ref", "--format=%(objectname) %(refname)", ref)
        return next((id_ for id_, _, name in (line.partition(" ") for line in listing.split("\n")) if name == ref), "")

    async def find_commit(self, name: str) -> str:
        """Return the commit that a full ID, a branch, a tag or an abbreviated ID names, or an empty string."""
        id_ = name if is_commit_id(name) else ""
        for ref in (name,) if name.startswith((BRANCH, TAG)) else (BRANCH + name, TAG + name):
            id_ = id_ or await self.read_ref(ref)
        if not id_ and not _ABBREVIATED_ID.fullmatch(name):
            return ""
        return (await self.resolve([f"{id_ or name}^{{commit}}"]))[0]

    async def is_on_branch_or_tag(self, commit: str) -> bool:
        return not await self.run_git("rev-list", "--max-count=1", commit, "--not", "--branches", "--tags")

    async def peel(self, update: RefUpdate) -> RefUpdate:
        """Return the update between commits, starting from the ref's real value instead of the one that the job claims.

        Pollers take the old commit for a person's push. Raise GitFailed if the new value is no commit.
        """
        current = await self.read_ref(update.ref)
        old, new = await self.resolve([f"{id_ or '-'}^{{commit}}" for id_ in (current, update.new)])
        if update.new and not new:
            raise GitFailed(f"{update.ref} must point to a commit")
        return RefUpdate(update.ref, old or current, new)

    async def has_update(self, update: RefUpdate) -> bool:
        """Return whether a ref has made a peeled update, and has at most advanced since."""
        current, [new] = (await self.peel(RefUpdate(update.ref, "", ""))).old, await self.resolve([update.new or "-"])
        if not update.new or not current:
            return current == update.new
        if current == update.old or not new:
            return False
        return not await self.run_git("rev-list", "--max-count=1", new, "--not", current)

    async def classify(self, update: RefUpdate) -> set[str]:
        """Return the types of those rules of GitHub that forbid this peeled update of a branch, but not every one."""
        if not update.new or not update.ref.startswith(BRANCH):
            return {"deletion"}
        current = update.old
        known = (current,) if current else ("--branches",)
        kinds = {
            "non_fast_forward": current
            and await self.run_git("rev-list", "--max-count=1", current, "--not", update.new),
            "required_linear_history": await self.run_git(
                "rev-list", "--max-count=1", "--merges", update.new, "--not", *known
            ),
        }
        return {kind for kind, is_present in kinds.items() if is_present}

    async def read_new_messages(self, update: RefUpdate, is_default_branch: bool) -> str:
        """Return the messages of the commits that a peeled update adds to the repository, or to its default branch.

        Git converts a message from the encoding that its commit declares, even with `--encoding=none`, but Gitea reads
        the bytes. The result therefore has both the converted messages and the raw commits.
        """
        known = filter(None, [update.old]) if is_default_branch else ("--branches", "--tags")
        walk = (update.new, "--not", *known)
        raw = await self.run_git("cat-file", "--batch", stdin=await self.run_git("rev-list", *walk))
        return raw + await self.run_git("rev-list", "--encoding=none", "--format=%B", *walk)

    async def changes_workflows(self, update: RefUpdate, default_ref: str) -> bool:
        """Return whether a peeled update introduces a version of the workflow files that no person has pushed.

        On the default branch, whose schedules run, any difference counts.
        """
        listing = await self.run_git(
            "rev-list", "--parents", f"--max-count={NEW_COMMITS_MAX + 1}", update.new, "--not", "--branches", "--tags"
        )
        commits = [line.split() for line in listing.splitlines()]
        if len(commits) > NEW_COMMITS_MAX:
            raise GitFailed(f"a job may push at most {NEW_COMMITS_MAX} commits at once")
        tips = list(filter(None, (update.old, await self.read_ref(default_ref))))
        ids = list({update.ref, update.new, *tips, *(id_ for commit in commits for id_ in commit)})
        trees = await self.resolve([f"{id_}:{directory}" for id_ in ids for directory in WORKFLOW_DIRS])
        count = len(WORKFLOW_DIRS)
        workflows = {id_: tuple(trees[index * count : (index + 1) * count]) for index, id_ in enumerate(ids)}
        # A malformed tree, which a fork can push, may have a directory twice. Pollers read both, and `resolve` one.
        entries = await self.run_git("ls-tree", "-z", update.new, *WORKFLOW_DIRS)
        if sorted(entry.split()[2] for entry in entries.split("\0") if entry) != sorted(
            filter(None, workflows[update.new])
        ):
            return True
        if update.ref == default_ref and workflows[update.new] != workflows[update.ref]:
            return True
        # A new history, as on a `gh-pages` branch, starts without any workflows. A squash has those of a tip.
        current = [workflows[tip] for tip in tips]
        return any(
            workflows[commit] not in ([workflows[parent] for parent in parents] or [_NO_WORKFLOWS])
            for commit, *parents in commits
            if workflows[commit] not in current
        )


@asynccontextmanager
async def open_quarantine(directory: Path, source: Path | None) -> AsyncGenerator[Quarantine]:
    """Create a repository under `directory` that borrows the objects and copies the refs of `source`, if any."""
    with TemporaryDirectory(prefix="push-", dir=directory) as temp_dir:
        quarantine = Quarantine(Path(temp_dir))
        await quarantine.run_git("init", "--quiet", "--bare", "--template=")
        if source is not None:
            with git_view(source) as view:
                config = (view / "config").read_text()  # it names the hash function
                (quarantine.git_dir / "config").write_text(config.replace("refStorage = reftable\n", ""))
                (quarantine.git_dir / "objects/info/alternates").write_text(f"{(view / 'objects').resolve()}\n")
                ref_format = "--format=%(objectname) %(refname)"
                refs = await Quarantine(view).run_git("for-each-ref", ref_format, "refs/heads", "refs/tags")
            (quarantine.git_dir / "packed-refs").write_text(refs, encoding="utf-8")
        yield quarantine
