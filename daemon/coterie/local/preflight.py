"""Predicts what will not work when a workflow runs here: platforms, labels, services, tools and tokens."""

import re
import shutil
import tempfile
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Literal

import trio

from coterie.formats.humanize import format_names
from coterie.runner.actions.reporting_actions import REPORTING_ACTIONS, find_matching_pattern, format_skip_hint
from coterie.runner.containers.engine import NoEngine
from coterie.runner.containers.engines import INSTALL_HINT
from coterie.runner.containers.job_engine import find_job_engine
from coterie.runner.jobs.environment import build_base_environment
from coterie.runner.jobs.hosted_tools import DOWNLOAD_PAGES, PACKAGES
from coterie.runner.jobs.job_runner import JobRunner, RunnerSettings
from coterie.sandbox.isolation.isolation import IsolationFailed
from coterie.source.requirements import expand_local_actions
from coterie_protocols.names import CONTAINERS_LABEL
from coterie_protocols.workflow.action_reference import RepositoryAction, read_reference
from coterie_protocols.workflow.model import PlannedJob, Step, Submission
from coterie_protocols.workflow.run_options import is_other_platform
from coterie_protocols.workflow.secret_usage import mentions_token
from coterie_protocols.workflow.token_permissions import requests_identity
from coterie_protocols.workflow.trusted_publishing import needs_forge_identity

ObstacleKind = Literal["platform", "label", "service", "tool", "token"]

_COMMAND: Final = re.compile(
    r"(?:^|[;&|(`]|\b(?:then|do|else|if|sudo|exec|time|xargs)[ \t])[ \t]*(?:\w+=\S*[ \t]+){0,8}([\w.+-]+)(?=[\s;)]|$)",
    re.MULTILINE,
)
_INSTALL_ARGUMENTS: Final = re.compile(r"\binstall\b(.*)")
_SETUP_ACTIONS: Final = {
    **dict.fromkeys(("python", "python3", "pip", "pip3"), ("python", "uv", "conda", "mamba")),
    **dict.fromkeys(("node", "npm", "npx"), ("node", "volta")),
    **dict.fromkeys(("cargo", "rustc", "rustup"), ("rust", "toolchain")),
    **dict.fromkeys(("java", "javac"), ("java", "graalvm")),
    **dict.fromkeys(("ruby", "gem", "rake"), ("ruby",)),
    **dict.fromkeys(("php", "composer", "phpunit"), ("php",)),
    **dict.fromkeys(("ghc", "cabal", "stack"), ("haskell",)),
    "gofmt": ("go",),
    "conda": ("miniconda",),
}
"""Words in the names of the actions that install a program, besides the name of the program itself."""
_ENGINE_CLIENTS: Final = ("docker", "podman")
_ALWAYS_PRESENT: Final = frozenset({"sudo", "time"})
_FOR_OTHER_PLATFORM: Final = re.compile(r"[^|!]*(?:==|,)\s*'(?:windows|macos)[^|!]*", re.IGNORECASE)
"""Matches conditions such as `runner.os == 'Windows'`, unless they have a negation or an alternative."""


@dataclass(frozen=True, slots=True)
class Obstacle:
    """Something that will not work, and how to fix it."""

    kind: ObstacleKind
    problem: str
    fix: str


@dataclass(frozen=True, slots=True)
class Capabilities:
    """What is available to jobs.

    `find_missing_labels` returns the labels that prevent a job from running. `search_path` is the PATH of steps.
    `token_fix` says how to provide `github.token`, and is empty if jobs have one. `probe_job_engine` is called only
    for a job that runs Docker or Podman; see the function of that name.
    """

    find_missing_labels: Callable[[PlannedJob], Sequence[str]]
    skips_other_platforms: bool
    skipped_actions: Collection[str]
    search_path: str
    label_fix: str
    token_fix: str
    probe_job_engine: Callable[[], str | None] = lambda: None
    identity_fix: str = "only the events of an added repository get them; see: coterie oidc --help"
    """How to provide OpenID Connect tokens, or empty if jobs get them."""


@dataclass(frozen=True, slots=True)
class InspectedJob:
    """A job, the name under which it is reported, and the workflow that defines it."""

    name: str
    planned: PlannedJob
    submission: Submission


def get_search_path(settings: RunnerSettings) -> str:
    """Return the PATH that steps start with on this machine."""
    return build_base_environment(settings.env).get("PATH", "")


def probe_job_engine(settings: RunnerSettings) -> str | None:
    """Return what jobs lack to have their own container engine, or "" if nothing. Without a sandbox, return None."""
    with tempfile.TemporaryDirectory(prefix="coterie-") as directory:
        try:
            isolation = trio.run(JobRunner(Path(directory), settings).find_isolation)
            if isolation.level == "host":
                return None
            find_job_engine(isolation.confinement, get_search_path(settings))
        except IsolationFailed as error:
            return error.hint
        except NoEngine as error:
            return str(error)
    return ""


def find_obstacles(jobs: Iterable[InspectedJob], capabilities: Capabilities, root: Path) -> list[Obstacle]:
    """Return each obstacle once, with the jobs that it affects. `root` is the tree that has their local actions."""
    jobs_by_obstacle: dict[Obstacle, dict[str, None]] = {}
    for job in jobs:
        for obstacle in _inspect_job(job, capabilities, root):
            jobs_by_obstacle.setdefault(obstacle, {})[job.name] = None
    return [
        Obstacle(obstacle.kind, f"{obstacle.problem}: {format_names(list(names))}", obstacle.fix)
        for obstacle, names in jobs_by_obstacle.items()
    ]


def _inspect_job(job: InspectedJob, capabilities: Capabilities, root: Path) -> Iterator[Obstacle]:
    missing = capabilities.find_missing_labels(job.planned)
    if any(map(is_other_platform, missing)):
        if not capabilities.skips_other_platforms:
            fix = "skip them with --skip-other-platforms, or add `skip_other_platforms: true` to coterie.yaml"
            yield Obstacle("platform", "Windows and macOS jobs cannot run", fix)
        return
    for label in missing:
        if label == CONTAINERS_LABEL:
            yield Obstacle("service", "containers and services need a container engine", INSTALL_HINT)
        else:
            yield Obstacle("label", f"no machine has the label {label}", capabilities.label_fix.format(label))
    own_steps = (step for step in job.planned.steps if not _is_skipped(step, capabilities.skipped_actions))
    steps = [
        step for step in expand_local_actions(root, own_steps) if not _is_skipped(step, capabilities.skipped_actions)
    ]
    for step in steps:
        if (action := _get_action(step)) and find_matching_pattern(REPORTING_ACTIONS, action):
            name = action.repository.lower()
            fix = f"provide its token, or {format_skip_hint(action, step.with_)}"
            yield Obstacle("service", f"{name} reports to an outside service", fix)
    if job.planned.container is None:
        yield from _find_missing_tools(steps, capabilities)
    if steps and requests_identity(job.submission, job.planned.job):
        if needs_forge_identity(steps):
            problem = "trusted publishing and attestations do not accept Coterie's OpenID Connect tokens"
            yield Obstacle("token", problem, "give the job a secret for that service, or keep it on the forge")
        elif capabilities.identity_fix:
            problem = "OpenID Connect tokens (id-token: write) are not available"
            yield Obstacle("token", problem, capabilities.identity_fix)
    if capabilities.token_fix and _uses_token(job, steps):
        yield Obstacle("token", "GITHUB_TOKEN is empty", capabilities.token_fix)


def _get_action(step: Step) -> RepositoryAction | None:
    reference = read_reference(step.uses or "")
    return reference if isinstance(reference, RepositoryAction) else None


def _is_skipped(step: Step, patterns: Collection[str]) -> bool:
    if _FOR_OTHER_PLATFORM.fullmatch(step.if_ or ""):
        return True
    action = _get_action(step)
    return action is not None and find_matching_pattern(patterns, action) is not None


def _uses_token(job: InspectedJob, steps: Iterable[Step]) -> bool:
    texts = (text for step in steps for text in (step.run or "", *step.env.values(), *step.with_.values()))
    env = (*job.submission.plan.env.values(), *job.planned.env.values())
    return any(mentions_token(text, job.submission.git.host_type) for text in (*env, *texts))


def _find_missing_tools(steps: Iterable[Step], capabilities: Capabilities) -> Iterator[Obstacle]:
    """Report the programs of GitHub's image that scripts call, unless an earlier step may have installed them."""
    installed: set[str] = set()
    for step in steps:
        script = (step.run or "").replace("\\\n", " ")
        for text in (step.uses or "", *_INSTALL_ARGUMENTS.findall(script)):
            installed.update(re.split(r"[^a-z0-9+]+", text.lower()), text.split())
        shell = (step.shell or "bash").split(" ")[0]
        for name in dict.fromkeys((shell, *(_COMMAND.findall(script) if shell in ("bash", "sh") else ()))):
            if name in _ENGINE_CLIENTS and (remedy := capabilities.probe_job_engine()) is not None:
                if remedy:
                    yield Obstacle("service", "steps have no container engine in this machine's sandbox", remedy)
                continue
            if name in _ALWAYS_PRESENT or not (name in PACKAGES or name in DOWNLOAD_PAGES):
                continue
            if installed & {name, PACKAGES.get(name), *_SETUP_ACTIONS.get(name, ())}:
                continue
            if shutil.which(name, path=capabilities.search_path) is None:
                fix = f"apt install {PACKAGES[name]}" if name in PACKAGES else f"install it from {DOWNLOAD_PAGES[name]}"
                yield Obstacle("tool", f"{name} is not installed on this machine", fix)
