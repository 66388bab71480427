"""The settings and labels for local runs. They match what this user's daemon would use."""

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
    """Return the runner's settings. Raise UserError if they are invalid.

    Settings are loaded only if any are configured, because loading takes longer than many jobs do.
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
"""Label prefixes of GitHub-hosted runners by OS. This machine matches every version with its CPU architecture."""


class Labels:
    """The labels that this machine matches in a local run.

    These are its own labels, the GitHub-hosted labels that it emulates, extra labels from the command line, and
    `containers` if an engine is available. The engine is detected on first use. With `as_act`, a job only has to match
    one of the extra labels.
    """

    def __init__(self, extra: Iterable[str], containers: Choice, as_act: bool = False) -> None:
        self.as_act = as_act
        self.own = own_labels()
        self.given = tuple(label.lower() for label in extra)
        self._hosted = _HOSTED.get(platform.system().lower(), "")
        self._containers: Choice = containers

    @cached_property
    def _engine(self) -> tuple[str, str]:
        """The container engine's name and an error message, one of which is empty."""
        try:
            return str(find_engine(self._containers)), ""
        except NoEngine as error:
            return "", str(error)

    def outcome(self, job: PlannedJob) -> JobOutcome | None:
        """Return the outcome of a job that cannot run here, or None if it can run.

        On GitHub such a job waits until it is cancelled, so its dependents do not run either. act skips it.
        """
        reason = self.refusal(job)
        if not reason:
            return None
        if not self.as_act:
            return JobOutcome("cancelled", reason)
        return JobOutcome("failure" if CONTAINERS_LABEL in self._lacking(job) else "skipped", reason)

    def refusal(self, job: PlannedJob) -> str:
        """Return why the job cannot run here and how to fix that, or "" if all its labels match."""
        missing = self._lacking(job)
        if not missing:
            return ""
        if CONTAINERS_LABEL in missing:
            return f"the job needs a container engine, but none is available ({self._engine[1]}); {INSTALL_HINT}"
        if self.as_act:
            return f"this machine does not match {', '.join(missing)}; run it anyway with -P {missing[0]}=-self-hosted"
        label_options = " ".join(f"--label {label}" for label in missing)
        filter_option = "--matrix" if job.matrix else "--job"
        return (
            f"this machine does not match {', '.join(missing)}; run the job anyway with {label_options}, "
            f"or select other jobs with {filter_option}"
        )

    def _lacking(self, job: PlannedJob) -> list[str]:
        has_extra_match = self.as_act and any(label in self.given for label in job.labels)
        return [
            label for label in job.labels if not self.why(label) and (label == CONTAINERS_LABEL or not has_extra_match)
        ]

    def why(self, label: str) -> str:
        """Return why this machine matches a label, or "" if it does not."""
        if label == CONTAINERS_LABEL:
            return self._engine[0]
        if label in self.own:
            return "this machine"
        if label in self.given:
            return "set with -P" if self.as_act else "--label"
        if not self._hosted or not label.startswith(self._hosted):
            return ""
        is_same_architecture = named_architecture(label) in ("", architecture())
        return f"this machine substitutes for {self._hosted}*" if is_same_architecture else ""
