"""A workflow file on this machine: its text, its plan, the source tree around it, and what git knows of that."""

import os
import re
from collections.abc import Collection, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from coterie.cli.render.output import paint, say
from coterie.source.git.git_command import ask_git, repository_in
from coterie.source.git.repository_names import names_of, repository_facts
from coterie.system.given_file import text_in, workflow_content
from coterie_protocols.workflow.calls import HERE, CalledTexts
from coterie_protocols.workflow.diagnostics import problem_line
from coterie_protocols.workflow.inputs import DISPATCH
from coterie_protocols.workflow.known_contexts import git_of, known_github
from coterie_protocols.workflow.model import Plan
from coterie_protocols.workflow.parser import parse_workflow_untrusted
from coterie_protocols.workflow.plan import plan_workflow, usual_event
from coterie_protocols.workflow.pull_requests import pull_request_payload

_NONE: Mapping[str, str] = {}
TITLE_CHARS_MAX: Final = 256
"""The length of titles on GitHub."""
_LOCAL, _REMOTE = "refs/heads/", "refs/remotes/origin/"
_QUESTIONS: Final = {
    "commit": ("log", "--max-count=1", "--no-show-signature", "--format=%H%n%P%n%s"),
    "ref": ("symbolic-ref", "-q", "HEAD"),
    "config": ("config", "--get-regexp", r"^(remote\.origin\.url|user\.name)$"),
    "usual": (
        *("for-each-ref", "--format=%(refname) %(symref) %(objectname)", f"{_REMOTE}HEAD"),
        *(f"{kind}{name}" for kind in (_LOCAL, _REMOTE) for name in ("main", "master")),
    ),
}
_TAG: Final = ("describe", "--tags", "--exact-match")


@dataclass(frozen=True, slots=True)
class LocalWorkflow:
    """A file that has been planned; `event` is the one that a submission will name."""

    path: Path
    text: str
    plan: Plan
    event: str


def read_workflow(
    path: Path,
    event: str | None,
    inputs: Mapping[str, str],
    require_inputs: bool,
    github: Mapping[str, str],
    variables: Mapping[str, str] = _NONE,
) -> LocalWorkflow:
    """Reads and plans a file, and tells its warnings. Raises UserError, and InvalidWorkflow with every problem.

    `github` are the facts of git.
    """
    content = workflow_content(path)
    event = event or _usual_event(content, bool(inputs))
    payload = pull_request_payload(event, {}, github)
    plan = plan_workflow(
        str(path),
        content,
        event=event,
        inputs=inputs,
        github=known_github(event, payload, git_of(event, payload, github)),
        variables=variables,
        require_inputs=require_inputs,
    )
    for problem in plan.warnings:
        say(f"{paint('warning:', 'yellow')} {problem_line(str(path), problem).replace('warning: ', '')}")
    return LocalWorkflow(path, content.decode("utf-8", "replace"), plan, event)


def _usual_event(content: bytes, has_inputs: bool) -> str:
    """The event where none is named; any for a file that cannot be read, since planning it tells why."""
    workflow, _ = parse_workflow_untrusted(content)
    events = [trigger.event for trigger in workflow.triggers] if workflow else []
    return usual_event(events or [DISPATCH], has_inputs)


def needs_source(plan: Plan, called: Collection[str] = ()) -> bool:
    """Does any step read the source tree, by checking it out or by an action that lies in it?

    `called` are the texts of reusable workflows, of which any action counts.
    """
    uses = (step.uses or "" for job in plan.jobs for step in job.steps)
    return any(name.startswith(("actions/checkout@", *HERE)) for name in uses) or any(
        "uses:" in text for text in called
    )


def workflows_beside(root: Path, text: str) -> dict[str, str]:
    """The reusable workflows of the same tree that a workflow calls, directly or not, by the names that it uses.

    What is not there is left out: the daemon tells it, with its place.
    """
    called = CalledTexts(text if any(here in text for here in HERE) else "")
    for name in called.wanted():
        found = text_in(root, name) if name.startswith("./") else None
        if found is not None:
            called.take(name, found)
    return called.texts


def git_facts(folder: Path) -> dict[str, str]:
    """Asks git for sha, ref, ref_name, ref_type, repository, origin (or folder), default_branch and actor, and for what
    a pull request of the commit would have: title and base_sha. Outside a work tree there is only the folder."""
    questions = dict(_QUESTIONS)
    top = os.path.realpath(folder)
    if not (folder / ".git").exists():
        questions["folder"] = ("rev-parse", "--show-toplevel")
    with ThreadPoolExecutor(len(questions)) as pool:  # most of each is the start of a process
        answers = pool.map(partial(_answer, folder), questions.values())
    told = dict(zip(questions, answers, strict=True))
    top = told.get("folder") or top
    config = dict(line.partition(" ")[::2] for line in told["config"].splitlines())  # of several values the last counts
    url = config.get("remote.origin.url", "")
    names = repository_facts(names_of(top, url))
    if not told["commit"]:
        return {name: value for name, value in names.items() if value}
    sha, parents, title = (*told["commit"].split("\n"), "", "")[:3]
    default, base = _default_branch(told["usual"])
    ref = told["ref"]
    tag = "" if ref else ask_git(folder, *_TAG)
    facts = {
        "sha": sha,
        "ref": ref or (f"refs/tags/{tag}" if tag else ""),
        "ref_name": ref.removeprefix("refs/heads/") or tag,
        "ref_type": "branch" if ref else "tag" if tag else "",
        "repository": repository_of(url, top),
        **names,
        "default_branch": default,
        "base_sha": base if base != sha else parents.partition(" ")[0],  # there is always something new
        "title": title[:TITLE_CHARS_MAX],
        "actor": "-".join(
            re.findall(r"[^\W_]+", config.get("user.name", ""))
        ),  # on GitHub a login, which has no blanks
    }
    return {name: value for name, value in facts.items() if value}


def _default_branch(listed: str) -> tuple[str, str]:
    """The default branch of the origin, else the first branch here with a usual name; and its newest commit."""
    refs = {name: (target, commit) for name, target, commit in (line.split(" ") for line in listed.splitlines())}
    target, commit = refs.get(f"{_REMOTE}HEAD", ("", ""))
    if target:
        return target.removeprefix(_REMOTE), commit
    usual = next((name for name in refs if name.startswith(_LOCAL)), "")
    name = usual.removeprefix(_LOCAL)
    return name, refs[f"{_REMOTE}{name}" if f"{_REMOTE}{name}" in refs else usual][1] if usual else ""


def _answer(folder: Path, question: tuple[str, ...]) -> str:
    return ask_git(folder, *question)


def repository_of(url: str, folder: str) -> str:
    """`owner/name` of an origin such as git@host:owner/name.git; without one the folder's name alone."""
    return repository_in(url) or folder.rsplit("/", 1)[-1]
