"""Guesses whether steps push commits, for the plan and for shadow runs. `relay/loops.py` stops the loops it misses."""

import posixpath
import re
from collections.abc import Iterable, Sequence
from typing import Final

from coterie.forge.repositories.commit_files import read_text_files
from coterie.forge.repositories.git import GitRepository
from coterie_protocols.workflow.model import Step
from coterie_protocols.workflow.planning.plan import read_workflow

SCRIPTS_MAX: Final = 50
"""How many of the files that a job names, directly or through other files, are read."""
_PUSH: Final = re.compile(
    r"""\bgit\b(?:(?![ "'](?:stash|commit|config|log|tag)[ "'])[^\n;&|]){0,200}?[ "']push(?![\w.-])"""
    r"|\bsemantic-release\b|stefanzweifel/git-auto-commit-action|endbug/add-and-commit|ad-m/github-push-action",
    re.IGNORECASE,
)
_COMMENT: Final = re.compile(r"^[ \t]*#.*", re.MULTILINE)
_WORD: Final = re.compile(r"[\w./-]+")
_SCRIPT_SUFFIXES: Final = (".sh", ".bash", ".py", ".js", ".mjs", ".cjs", ".ts", ".rb", ".ps1")


async def appears_to_push(steps: Sequence[Step], git: GitRepository, commit: str) -> bool:
    """Return whether steps push, or the scripts and local actions that they call. May raise GitReadError."""
    return await _finds_push([f"{step.run or ''}\n{step.uses or ''}" for step in steps], git, commit)


async def list_pushing_jobs(path: str, text: str, git: GitRepository, commit: str) -> list[str]:
    """Return the keys of the jobs that appear to push, also through a local workflow. May raise UserError."""
    workflow, _, _ = read_workflow(path, text)
    return [
        job.key
        for job in workflow.jobs
        if await (_finds_push([job.call.uses], git, commit) if job.call else appears_to_push(job.steps, git, commit))
    ]


async def _finds_push(texts: Sequence[str], git: GitRepository, commit: str) -> bool:
    seen = set[str]()
    while texts:
        texts = [_COMMENT.sub("", text) for text in texts]
        if any(map(_PUSH.search, texts)):
            return True
        paths = sorted(_find_paths(texts) - seen)[: SCRIPTS_MAX - len(seen)]
        seen.update(paths)
        texts = await read_text_files(git, commit, paths)
    return False


def _find_paths(texts: Iterable[str]) -> set[str]:
    """Return what may be the paths of scripts and actions, relative to the root of the repository."""
    paths: set[str] = set()
    for word in (word for text in texts for word in _WORD.findall(text)):
        if word.endswith(_SCRIPT_SUFFIXES):
            paths.add(word)
        elif word.startswith("./"):
            paths |= {word, f"{word}/action.yml", f"{word}/action.yaml"}
    return {path for path in map(posixpath.normpath, paths) if path != "." and not path.startswith(("/", ".."))}
