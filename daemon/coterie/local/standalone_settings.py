"""Chooses what a run without a daemon finds: the settings that a daemon of this user would have, and the labels."""

import os
import platform
from collections.abc import Iterable, Mapping
from functools import cached_property
from typing import Final

from coterie.runner.actions.action_sources import ActionSources
from coterie.runner.containers.engine import Choice, NoEngine, find_engine
from coterie.runner.containers.engines import INSTALL_HINT
from coterie.runner.jobs.job import JobOutcome
from coterie.runner.jobs.job_runner import RunnerSettings, passed_environment
from coterie.sandbox.isolation.isolation import IsolationSettings, Limits
from coterie.settings.job_defaults import ACTION_URL, JOB_FILES, JOB_PROCESSES, job_disk, job_memory
from coterie.system.locations import (
    CONFIG_VARIABLE,
    ENVIRONMENT_PREFIX,
    default_data_dir,
    default_socket,
    usual_config_files,
)
from coterie.system.machine import architecture, named_architecture, own_labels
from coterie_protocols.workflow.model import PlannedJob
from coterie_protocols.workflow.parser import CONTAINERS_LABEL

_OF_JOBS: Final = ("ISOLATION", "JOB_", "ACTION_", "CONTAINER_")
_VARIABLES: Final = (CONFIG_VARIABLE, *(f"{ENVIRONMENT_PREFIX}{name}" for name in _OF_JOBS))


def standalone_settings() -> RunnerSettings:
    """The runner's settings. Raises UserError for settings that are wrong.

    Settings are read only where there are any: to read them takes longer than many a job.
    """
    if _has_settings(os.environ):
        from coterie.app.runner_settings import runner_settings
        from coterie.settings.settings import load_settings

        return runner_settings(load_settings())
    data_dir = default_data_dir()
    return RunnerSettings(
        env=passed_environment(os.environ),
        actions=ActionSources(url=ACTION_URL),
        isolation=IsolationSettings("auto", hidden=(data_dir, default_socket().parent)),
        job_limits=Limits(memory=job_memory(), processes=JOB_PROCESSES, disk=job_disk(data_dir), files=JOB_FILES),
    )


def _has_settings(environ: Mapping[str, str]) -> bool:
    return any(name.startswith(_VARIABLES) for name in environ) or any(
        os.access(path, os.R_OK) for path in usual_config_files()
    )


_HOSTED: Final = {"linux": "ubuntu-", "darwin": "macos-"}
"""GitHub's own runners, by what this machine is: it stands in for every version of them with its processor."""


class Labels:
    """The labels that are served: what the machine is, what it stands in for, those that were given, and `containers`
    where there is an engine of that choice. It is asked when a job needs it. With `as_act` one given label is enough.
    """

    def __init__(self, given: Iterable[str], containers: Choice, as_act: bool = False) -> None:
        self.as_act = as_act
        self.own = own_labels()
        self.given = tuple(label.lower() for label in given)
        self._hosted = _HOSTED.get(platform.system().lower(), "")
        self._containers: Choice = containers

    @cached_property
    def _engine(self) -> tuple[str, str]:
        """Its name, or why there is none."""
        try:
            return str(find_engine(self._containers)), ""
        except NoEngine as error:
            return "", str(error)

    def outcome(self, job: PlannedJob) -> JobOutcome | None:
        """The outcome of a job that cannot run here; None for one that can.

        On GitHub it waits for a runner until it is cancelled, so that what needs it does not run either; act skips it.
        """
        refusal = self.refusal(job)
        if not refusal:
            return None
        if not self.as_act:
            return JobOutcome("cancelled", refusal)
        return JobOutcome("failure" if CONTAINERS_LABEL in self._lacking(job) else "skipped", refusal)

    def refusal(self, job: PlannedJob) -> str:
        """The reason why the job cannot run here, and what to do about it; empty where all its labels are served."""
        lacking = self._lacking(job)
        if not lacking:
            return ""
        if CONTAINERS_LABEL in lacking:
            return f"it needs containers, and this machine has no engine ({self._engine[1]}); {INSTALL_HINT}"
        if self.as_act:
            return f"{', '.join(lacking)} is not served here; -P {lacking[0]}=-self-hosted runs it"
        asked = " ".join(f"--label {label}" for label in lacking)
        choice = "--matrix" if job.matrix else "--job"
        return (
            f"this machine does not serve {', '.join(lacking)}; run it all the same by {asked}, or others by {choice}"
        )

    def _lacking(self, job: PlannedJob) -> list[str]:
        enough = self.as_act and any(label in self.given for label in job.labels)
        return [label for label in job.labels if not self.why(label) and (label == CONTAINERS_LABEL or not enough)]

    def why(self, label: str) -> str:
        """Explains why this machine serves a label; empty if it does not."""
        if label == CONTAINERS_LABEL:
            return self._engine[0]
        if label in self.own:
            return "this machine"
        if label in self.given:
            return "given by -P" if self.as_act else "--label"
        if not self._hosted or not label.startswith(self._hosted):
            return ""
        fits = named_architecture(label) in ("", architecture())
        return f"this machine stands in for {self._hosted}*" if fits else ""
