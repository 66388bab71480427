"""Read and plan a local workflow file, and collect git metadata about its source tree."""

import os
import re
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from coterie.actions.source.git.git_command import query_git
from coterie.actions.source.git.repository_names import (
    EXPLICIT_BARE_ONLY,
    build_host_facts,
    build_repository_facts,
    choose_recorded_name,
    derive_full_name,
    list_repository_names,
)
from coterie.actions.source.requirements import uses_actions
from coterie.cli.render.output import colorize, print_message
from coterie.system.input_files import read_workflow_bytes, read_workflow_in_tree
from coterie_protocols.scheduling.authority.trust import is_dependabot_branch
from coterie_protocols.workflow.diagnostics import format_problem
from coterie_protocols.workflow.events.pull_requests import build_pull_request_payload
from coterie_protocols.workflow.model import Plan, Problem
from coterie_protocols.workflow.planning.calls import LOCAL_PREFIXES, CalledWorkflowCollector
from coterie_protocols.workflow.planning.inputs import DISPATCH
from coterie_protocols.workflow.planning.plan import choose_default_event, plan_workflow
from coterie_protocols.workflow.planning.static_contexts import build_static_github_context, merge_git_metadata
from coterie_protocols.workflow.run_metadata import RunMetadata
from coterie_protocols.workflow.syntax.parser import parse_workflow_untrusted

_NO_VARIABLES: Mapping[str, str] = {}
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


@dataclass(frozen=True, slots=True)
class LocalWorkflow:
    """A planned workflow file. `event` is the event that it will be submitted for."""

    path: Path
    text: str
    plan: Plan
    event: str


def read_workflow(
    path: Path,
    event: str | None,
    inputs: Mapping[str, str],
    require_inputs: bool,
    git: RunMetadata,
    variables: Mapping[str, str] = _NO_VARIABLES,
) -> LocalWorkflow:
    """Read and plan a workflow file, and print its warnings.

    Raise UserError if the file is unreadable, and InvalidWorkflow with all validation errors.
    """
    content = read_workflow_bytes(path)
    event = event or _choose_default_event(content, bool(inputs))
    payload = build_pull_request_payload(event, {}, git)
    plan = plan_workflow(
        str(path),
        content,
        event=event,
        inputs=inputs,
        github=build_static_github_context(event, payload, merge_git_metadata(event, payload, git)),
        variables=variables,
        require_inputs=require_inputs,
    )
    print_warnings(str(path), plan.warnings)
    return LocalWorkflow(path, content.decode("utf-8", "replace"), plan, event)


def print_warnings(file: str, problems: Sequence[Problem]) -> None:
    for problem in problems:
        print_message(f"{colorize('warning:', 'yellow')} {format_problem(file, problem).replace('warning: ', '')}")


def _choose_default_event(content: bytes, has_inputs: bool) -> str:
    """Return the default event. For an unparsable file the choice is irrelevant, because planning fails."""
    workflow, _ = parse_workflow_untrusted(content)
    events = [trigger.event for trigger in workflow.triggers] if workflow else []
    return choose_default_event(events or [DISPATCH], has_inputs)


def needs_source(plan: Plan, called: Collection[str] = ()) -> bool:
    """Return whether any step may need the source tree, for a checkout or a local action.

    `called` holds the texts of local reusable workflows. Any action in them is assumed to need the source tree. So are
    workflows and third-party actions from other repositories, whose steps are not known yet.
    """
    actions = (step.uses.lower() for job in plan.jobs for step in job.steps if step.uses)
    sourceless = ("actions/", "astral-sh/setup-uv@", "docker://")
    return (
        any(action.startswith("actions/checkout@") or not action.startswith(sourceless) for action in actions)
        or any(job.call is not None and not job.call.uses.startswith(LOCAL_PREFIXES) for job in plan.jobs)
        or uses_actions(called)
    )


def read_called_workflows(root: Path, text: str) -> dict[str, str]:
    """Map the `uses` reference of each local reusable workflow that is called, directly or indirectly, to its text.

    Missing files are omitted; the daemon reports them with their position.
    """
    called = CalledWorkflowCollector(text)
    for name in called.iter_pending():
        called_text = read_workflow_in_tree(root, name) if name.startswith("./") else None
        if called_text is not None:
            called.add(name, called_text)
    return called.sources


def read_git_facts(directory: Path, get_recorded: Callable[[], Mapping[str, Sequence[str]]] = dict) -> RunMetadata:
    """Query git for sha, ref, ref_name, ref_type, repository, origin (or `folder`), default_branch and actor.

    Also return the title and base_sha that a pull request for the commit would have. Outside a working tree, only
    `folder` is returned. A repository that has no host is named according to `get_recorded`, which is called only then.
    """
    queries = dict(_GIT_QUERIES)
    root = os.path.realpath(directory)
    if not (directory / ".git").exists():
        queries["folder"] = ("rev-parse", "--show-toplevel")
    with ThreadPoolExecutor(len(queries)) as pool:  # process startup dominates each query
        outputs = pool.map(partial(_run_query, directory), queries.values())
    results = dict(zip(queries, outputs, strict=True))
    root = results.get("folder") or root
    config = dict(line.partition(" ")[::2] for line in results["config"].splitlines())  # the last value of a key wins
    url = config.get("remote.origin.url", "") if os.path.exists(os.path.join(root, ".git")) else ""
    paths = list_repository_names(root, url)
    names = build_repository_facts(paths) | build_host_facts(url)
    api_url = os.environ.get("GITHUB_API_URL", "").rstrip("/")
    if names.server_url and api_url == f"{names.server_url}/api/v1":  # detecting Gitea would delay every run
        names |= RunMetadata(api_url=api_url)
    if not results["commit"]:
        return names.drop_empty()
    sha, parents, title = (*results["commit"].split("\n"), "", "")[:3]
    default, base = _find_default_branch(results["branches"])
    ref = results["ref"]
    tag = "" if ref else query_git(directory, *_TAG_QUERY)
    facts = RunMetadata(
        sha=sha,
        ref=ref or (f"refs/tags/{tag}" if tag else ""),
        ref_name=ref.removeprefix("refs/heads/") or tag,
        ref_type="branch" if ref else "tag" if tag else "",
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
    name = local_ref.removeprefix(_LOCAL)
    return name, refs[f"{_REMOTE}{name}" if f"{_REMOTE}{name}" in refs else local_ref][1] if local_ref else ""


def _run_query(directory: Path, query: tuple[str, ...]) -> str:
    return query_git(directory, *EXPLICIT_BARE_ONLY, *query)
