"""Collects Git metadata about a source tree."""

import os
import re
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Final

from coterie.source.git.git_command import query_git
from coterie.source.git.repository_names import (
    EXPLICIT_BARE_ONLY,
    build_host_facts,
    build_repository_facts,
    choose_recorded_name,
    derive_full_name,
    list_repository_names,
)
from coterie_protocols.scheduling.authority.trust import is_dependabot_branch
from coterie_protocols.workflow.run_metadata import RunMetadata

TITLE_CHARS_MAX: Final = 256
"""GitHub's limit on the length of titles."""
_LOCAL, _REMOTE = "refs/heads/", "refs/remotes/origin/"
_GIT_QUERIES: Final = {
    "commit": ("log", "--max-count=1", "--no-show-signature", "--format=%H%n%P%n%s"),
    "ref": ("symbolic-ref", "-q", "HEAD"),
    "config": ("config", "--get-regexp", r"^(remote\.origin\.url|user\.name)$"),
    "branches": (
        *("for-each-ref", "--format=%(refname) %(symref) %(objectname)", f"{_REMOTE}HEAD"),
        *(f"{kind}{name}" for kind in (_LOCAL, _REMOTE) for name in ("main", "master")),
    ),
}
_TAG_QUERY: Final = ("describe", "--tags", "--exact-match")


def read_git_facts(directory: Path, get_recorded: Callable[[], Mapping[str, Sequence[str]]] = dict) -> RunMetadata:
    """Query git for sha, ref, ref_name, ref_type, repository, origin (or `folder`), default_branch and actor.

    Also return the title and base_sha that a pull request for the commit would have. Outside a working tree, only
    `folder` is returned. A repository that has no host is named according to `get_recorded`, which is called only then.
    """
    root = os.path.realpath(directory)
    top = root if (directory / ".git").exists() else _run_query(directory, ("rev-parse", "--show-toplevel"))
    results = _run_queries(directory) if top else dict.fromkeys(_GIT_QUERIES, "")
    root = top or root
    config = dict(line.partition(" ")[::2] for line in results["config"].splitlines())  # the last value of a key wins
    url = config.get("remote.origin.url", "") if os.path.exists(os.path.join(root, ".git")) else ""
    paths = list_repository_names(root, url)
    names = build_repository_facts(paths) | build_host_facts(url)
    api_url = os.environ.get("GITHUB_API_URL", "").rstrip("/")
    if names.server_url and api_url == f"{names.server_url}/api/v1":  # detecting Gitea would delay every run
        names |= RunMetadata(api_url=api_url)
    if not results["commit"]:
        return names.drop_empty()
    sha, _, rest = results["commit"].partition("\n")
    parents, _, title = rest.partition("\n")
    default, base = _find_default_branch(results["branches"])
    ref = results["ref"]
    ref_type = "branch" if ref else ""
    if not ref and (tag := query_git(directory, *_TAG_QUERY)):
        ref = f"refs/tags/{tag}"
        ref_type = "tag"
    facts = RunMetadata(
        sha=sha,
        ref=ref,
        ref_name=ref.split("/", 2)[-1],
        ref_type=ref_type,
        repository=choose_recorded_name(paths, get_recorded()) if names.folder else derive_full_name(root, url),
    )
    details = RunMetadata(
        default_branch=default,
        dependabot_ref="" if base == sha else _find_dependabot_branch(directory),
        base_sha=base if base != sha else parents.partition(" ")[0],  # ensures a non-empty diff
        title=title[:TITLE_CHARS_MAX],
        actor="-".join(re.findall(r"[^\W_]+", config.get("user.name", ""))),  # GitHub logins contain no spaces
    )
    return (facts | names | details).drop_empty()


def _find_dependabot_branch(directory: Path) -> str:
    """Return the ref of a local or remote branch of Dependabot's that ends at HEAD, if there is one."""
    refs = _run_query(directory, ("for-each-ref", "--format=%(refname)", "--points-at=HEAD", _LOCAL, "refs/remotes/"))
    names = (re.sub(r"^refs/remotes/[^/]+/", _LOCAL, name) for name in refs.split("\n"))
    return next(filter(is_dependabot_branch, names), "")


def _find_default_branch(ref_listing: str) -> tuple[str, str]:
    """Return the name and head commit of the origin's default branch, or else of a local main or master."""
    rows = (line.split(" ") for line in ref_listing.split("\n") if line)
    refs = {name: (target, commit) for name, target, commit in rows}
    target, commit = refs.get(f"{_REMOTE}HEAD", ("", ""))
    if target:
        return target.removeprefix(_REMOTE), commit
    local_ref = next((name for name in refs if name.startswith(_LOCAL)), "")
    if not local_ref:
        return "", ""
    name = local_ref.removeprefix(_LOCAL)
    _, commit = refs.get(f"{_REMOTE}{name}", refs[local_ref])
    return name, commit


def _run_queries(directory: Path) -> dict[str, str]:
    with ThreadPoolExecutor(len(_GIT_QUERIES)) as pool:  # process startup dominates each query
        outputs = pool.map(partial(_run_query, directory), _GIT_QUERIES.values())
    return dict(zip(_GIT_QUERIES, outputs, strict=True))


def _run_query(directory: Path, query: tuple[str, ...]) -> str:
    return query_git(directory, *EXPLICIT_BARE_ONLY, *query)
