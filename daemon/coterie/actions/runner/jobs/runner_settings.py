"""The settings for the jobs of a machine, and the variables that they inherit from it."""

import fnmatch
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from coterie.actions.runner.actions.action_sources import ActionSources
from coterie.actions.runner.containers.engine import EngineChoice
from coterie.actions.runner.jobs.contexts import (
    HOST_ONLY_VARIABLES,
)
from coterie.actions.runner.jobs.job_request import JobRequest
from coterie.actions.runner.jobs.sandboxes import SandboxSettings
from coterie.actions.runner.jobs.volumes import FindUnlisted, Volume, find_unlisted_locally
from coterie.sandbox.isolation.isolation import ResourceLimits
from coterie.sandbox.isolation.job_processes import Grace
from coterie_protocols.names import RunId
from coterie_protocols.policy import ALLOW_ALL, Policy

JOB_MINUTES: Final = 360.0
INHERITED_VARIABLES: Final = (
    *("PATH", "LANG", "LC_ALL", "LC_CTYPE", "TZ", "USER", "LOGNAME", "SHELL"),
    # Proxy and CA settings: behind a proxy with a private CA, most tools fail without them.
    *("http_proxy", "https_proxy", "no_proxy", "all_proxy", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "ALL_PROXY"),
    *("SSL_CERT_FILE", "SSL_CERT_DIR", "NODE_EXTRA_CA_CERTS", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE"),
    *("GIT_SSL_CAINFO", "PIP_CERT", "AWS_CA_BUNDLE"),
)
SEARCH_PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


@dataclass(frozen=True, slots=True)
class JobLimits:
    """Time limits. After cancellation, all `always()` and `cancelled()` steps share a grace period of `cancelled_s`."""

    job_minutes: float = JOB_MINUTES
    cancelled_s: float = 300.0


@dataclass(frozen=True, slots=True)
class RunnerSettings(SandboxSettings):
    """The settings for tasks on this machine."""

    name: str = "coterie"
    grace: Grace = field(default_factory=Grace)
    limits: JobLimits = field(default_factory=JobLimits)
    keep_failed: bool = False
    jobs_max: int = 2
    job_limits: ResourceLimits = field(default_factory=ResourceLimits)
    measures_disk_limit: bool = False
    """Whether each job's disk limit comes from the free space when it starts, instead of from `job_limits`."""
    actions: ActionSources = field(default_factory=ActionSources)
    containers: EngineChoice = "auto"
    image_dir: Path | None = None
    """The directory of the image stores for the engines of jobs. The default is next to the work directory."""
    job_image_dir: Path | None = None
    """The directory of the images in which jobs run. The default is next to the work directory."""
    uses_registry_logins: bool = False
    """Whether the images of trusted, sandboxed jobs are pulled with the logins of this process's user."""
    niceness: int = 0
    """The niceness increment of steps, relative to this process."""
    policy: Policy = ALLOW_ALL
    on_job: Callable[[JobRequest], None] = lambda _: None
    """Called for each job before its first step."""
    explicit_labels: frozenset[str] = frozenset()
    """The lowercase labels that the machine's owner set. They reserve no resources."""
    shares_gpus: bool = True
    """Whether jobs without a `gpu` label may open the GPUs too."""
    shares_graphics: bool = True
    """Whether jobs that get no GPU may open /dev/dri."""
    offers_sudo: bool = True
    """Whether an ordinary user's jobs can change system files. Preparing that can take a minute."""
    volumes: tuple[Volume, ...] = ()
    find_unlisted: FindUnlisted = find_unlisted_locally
    list_machines: Callable[[RunId], Collection[str]] = lambda _: ()
    """Returns the machines that chose the files of a run or asked for it. Only a daemon knows any."""


def select_added_variables(env: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that the machine's owner added. The others describe the host, and do not suit containers."""
    return {name: value for name, value in env.items() if name not in (*INHERITED_VARIABLES, *HOST_ONLY_VARIABLES)}


def filter_environment(environ: Mapping[str, str], patterns: Iterable[str] = ()) -> dict[str, str]:
    """Return the part of the daemon's environment that steps inherit, including names that match `patterns`."""
    names = (*INHERITED_VARIABLES, *(name for pattern in patterns for name in fnmatch.filter(environ, pattern)))
    return {"PATH": SEARCH_PATH, **{name: environ[name] for name in names if name in environ}}
