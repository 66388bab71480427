"""Makes the ref of a simulated event exist, in the workspace and on `origin`, as it would if the event had happened.

A missing or moved tag becomes a lightweight one. Fetches from `origin` go through a remote helper, except with SHA-256,
for a checkout of another ref from `origin`, and in a job container that uses the machine's git.
"""

import shutil
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

from coterie.actions.runner.job_helpers import log_line
from coterie.actions.runner.job_helpers.git.git_program import Git, is_sha256, read_git_version
from coterie.source.history import COTERIE_REFS, UNPUSHED, HistoryFacts
from coterie_protocols.errors import UserError

_REMOTE_HELPER: Final = Path(__file__).with_name("unpushed_remote.sh")
_GIT_VERSION_MIN: Final = (2, 29)
"""The first version in which an alias can be a remote helper."""


def simulate_ref(git: Git, facts: HistoryFacts, run_ref: str) -> tuple[HistoryFacts, dict[str, str]]:
    """Put the submitted commit on the run's branch or tag. Also return the refs that the remote may lack."""
    unpushed = {facts.ref: facts.refs[facts.ref]} if facts.ref and COTERIE_REFS + UNPUSHED in facts.refs else {}
    if run_ref.startswith("refs/pull/"):
        return facts, unpushed | dict.fromkeys((run_ref, f"{run_ref.removesuffix('merge')}head"), facts.commit)
    if run_ref == facts.ref or not run_ref.startswith(("refs/heads/", "refs/tags/")):
        return facts, unpushed
    try:
        git.run("check-ref-format", run_ref)
    except UserError:
        raise UserError(f"the event's ref {run_ref!r} is not a valid name for a branch or tag") from None
    target = facts.refs.get(run_ref, "")
    if not target or git.query("rev-parse", "--verify", "--quiet", f"{target}^{{commit}}") != facts.commit:
        log_line(f"For this run, {run_ref} points to the submitted commit.")
        target = facts.commit
    return replace(facts, ref=run_ref, refs={**facts.refs, run_ref: target}), {**unpushed, run_ref: target}


def add_unpushed_refs(git: Git, refs: Mapping[str, str], commit: str, newest_pushed: str) -> None:
    """Let steps fetch `refs`, which lead to `commit`, from `origin`. Its URL stays the same, because tools read it."""
    if is_sha256(commit) or read_git_version() < _GIT_VERSION_MIN:
        return
    directory = git.directory / ".git" / "coterie"
    directory.mkdir()
    shutil.copyfile(_REMOTE_HELPER, directory / "remote.sh")
    (directory / "refs").write_text("".join(f"{id_} {name}\n" for name, id_ in refs.items()), errors="surrogateescape")
    (directory / "commits").write_text(f"{commit} {newest_pushed}\n")
    git.run("config", "alias.remote-coterie", '!sh "$(git rev-parse --git-common-dir)/coterie/remote.sh"')
    git.run("config", "remote.origin.vcs", "coterie")
