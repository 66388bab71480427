"""The settings and labels for local runs. They match what this user's daemon would use."""

import os
import platform
from collections.abc import Iterable, Mapping
from functools import cached_property
from pathlib import Path
from typing import Final

from coterie.actions.runner.actions.action_sources import ActionSources
from coterie.actions.runner.containers.engine import EngineChoice, NoEngine, find_engine
from coterie.actions.runner.job_images.store import JOB_IMAGES_DIR
from coterie.actions.runner.jobs.job_outcome import JobOutcome
from coterie.actions.runner.jobs.package_mirrors import read_package_mirrors
from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from coterie.actions.runner.jobs.tool_cache import list_tool_caches
from coterie.actions.runner.jobs.volumes import Volume
from coterie.sandbox.isolation.isolation import IsolationSettings, ResourceLimits
from coterie.settings.job_defaults import (
    ACTION_URL,
    JOB_FILES,
    JOB_PROCESSES,
)
from coterie.system.disk import compute_default_job_disk
from coterie.system.gpus import detect_gpus
from coterie.system.locations import (
    CONFIG_VARIABLE,
    ENVIRONMENT_PREFIX,
    get_default_data_dir,
    get_default_socket,
    get_home_dir,
    list_default_config_files,
)
from coterie.system.machine import (
    compute_usable_memory,
    count_cpus,
    get_architecture,
    get_default_labels,
    parse_label_architecture,
)
from coterie_protocols.names import CONTAINERS_LABEL, INTERNET_ONLY_LABEL, OFFLINE_LABEL
from coterie_protocols.resources import Resources, parse_resource_label
from coterie_protocols.runner_labels import is_firewall_label, resolve_provider_label
from coterie_protocols.workflow.model import PlannedJob
from coterie_protocols.workflow.planning.run_options import is_other_platform

_JOB_SETTING_PREFIXES: Final = ("ISOLATION", "JOB_", "ACTION_", "CONTAINER_", "SKIP_", "VOLUMES")
_VARIABLES: Final = (CONFIG_VARIABLE, *(f"{ENVIRONMENT_PREFIX}{name}" for name in _JOB_SETTING_PREFIXES))


def load_standalone_settings() -> RunnerSettings:
    """Return the runner's settings. Raise UserError if they are invalid.

    Settings are loaded only if any are configured, because the first load takes longer than many jobs do.
    """
    if _has_settings(os.environ):
        from coterie.app.runner_settings import build_runner_settings
        from coterie.settings.job_settings import load_job_settings

        return build_runner_settings(load_job_settings())
    data_dir = get_default_data_dir()
    configured_dir = Path(os.environ.get(f"{ENVIRONMENT_PREFIX}DATA_DIR") or data_dir)
    return RunnerSettings(
        env=filter_environment(os.environ),
        mirrors=read_package_mirrors(os.environ, get_home_dir()),
        actions=ActionSources(url=ACTION_URL),
        isolation=IsolationSettings(
            "auto",
            hidden=(data_dir, get_default_socket().parent),
            tool_caches=list_tool_caches(None, configured_dir, os.environ),
        ),
        job_limits=ResourceLimits(
            memory=compute_usable_memory(),
            processes=JOB_PROCESSES,
            files=JOB_FILES,
        ),
        measures_disk_limit=True,
        job_image_dir=configured_dir / JOB_IMAGES_DIR,
    )


def load_platform_default() -> bool:
    """Return whether the settings make local runs skip Windows and macOS jobs. Raise UserError if they are invalid."""
    if not _has_settings(os.environ):
        return False
    from coterie.settings.job_settings import load_job_settings

    return bool(load_job_settings().skip_other_platforms)


def _has_settings(environ: Mapping[str, str]) -> bool:
    return any(name.startswith(_VARIABLES) for name in environ) or any(
        os.access(path, os.R_OK) for path in list_default_config_files()
    )


_HOSTED_LABEL_PREFIXES: Final = {"linux": "ubuntu-", "darwin": "macos-"}
"""Label prefixes of GitHub-hosted runners by OS. Any OS version matches if the CPU architecture is the same."""


class LocalLabels:
    """The labels that this machine matches in a local run.

    These are its own labels, the GitHub-hosted labels that it emulates, extra labels from the command line, and
    `containers` if an engine is available. The engine is detected on first use. With `as_act`, a job only has to match
    one of the extra labels.
    """

    def __init__(
        self, extra: Iterable[str], containers: EngineChoice, as_act: bool = False, volumes: Iterable[Volume] = ()
    ) -> None:
        self.as_act = as_act
        self.own = (*get_default_labels(), *(volume.label for volume in volumes))
        self.sandbox_labels: tuple[str, ...] = (OFFLINE_LABEL,)
        """The labels that the sandbox provides. Until it has been probed, the strongest one is assumed."""
        self.extra = tuple(label.lower() for label in extra)
        self._hosted_prefix = _HOSTED_LABEL_PREFIXES.get(platform.system().lower(), "")
        self._containers: EngineChoice = containers

    @cached_property
    def _engine(self) -> tuple[str, str]:
        """The container engine's name and an error message, one of which is empty."""
        try:
            return str(find_engine(self._containers)), ""
        except NoEngine as error:
            return "", f"({error}); {error.hint}"

    @cached_property
    def _capacity(self) -> Resources:
        disk = compute_default_job_disk(get_default_data_dir())
        return Resources(1000 * count_cpus(), compute_usable_memory(), disk, len(detect_gpus()))

    def find_rejected_outcome(self, job: PlannedJob) -> JobOutcome | None:
        """Return the outcome of a job that cannot run here, or None if it can run.

        On GitHub, such a job waits until it is cancelled, so its dependents do not run either. With `as_act`, the job
        is skipped, as in act, unless it needs a container engine or a firewall.
        """
        reason = self.explain_rejection(job)
        if not reason:
            return None
        if not self.as_act:
            return JobOutcome("cancelled", reason)
        return JobOutcome("failure" if any(map(_is_essential, self.find_missing(job))) else "skipped", reason)

    def explain_rejection(self, job: PlannedJob) -> str:
        """Return why the job cannot run here and how to fix that, or "" if all its labels match."""
        missing = self.find_missing(job)
        if not missing:
            return ""
        if CONTAINERS_LABEL in missing:
            return f"the job needs a container engine, but none is available {self._engine[1]}"
        if INTERNET_ONLY_LABEL in missing:
            return f"only a daemon can enforce the label {INTERNET_ONLY_LABEL}; submit the workflow instead"
        if firewall := next(filter(is_firewall_label, missing), None):
            option = f"-P {firewall}=-self-hosted" if self.as_act else f"--label {firewall}"
            return (
                f"Coterie cannot enforce the allow-list of {firewall}, so the job could connect to any host; "
                f"to accept that, run it with {option}"
            )
        if self.as_act:
            return f"this machine does not match {', '.join(missing)}; run it anyway with -P {missing[0]}=-self-hosted"
        if any(map(is_other_platform, missing)):
            return (
                f"this machine does not match {', '.join(missing)}; skip Windows and macOS jobs with "
                f"--skip-other-platforms, or run the job anyway with --label {missing[0]}"
            )
        label_options = " ".join(f"--label {label}" for label in missing)
        filter_option = "--matrix" if job.matrix else "--job"
        return (
            f"this machine does not match {', '.join(missing)}; run the job anyway with {label_options}, "
            f"or select other jobs with {filter_option}"
        )

    def find_missing(self, job: PlannedJob) -> list[str]:
        """Return the labels that prevent the job from running here."""
        has_extra_match = self.as_act and any(label in self.extra for label in job.labels)
        return [
            label
            for label in job.labels
            if not self.explain_match(label) and (_is_essential(label) or not has_extra_match)
        ]

    def explain_match(self, label: str) -> str:
        """Return why this machine matches a label, or "" if it does not."""
        if label == CONTAINERS_LABEL:
            return self._engine[0]
        if label in self.own or label in self.sandbox_labels:
            return "this machine"
        if label in self.extra:
            return "set with -P" if self.as_act else "--label"
        if request := parse_resource_label(label):
            return "this machine" if request.fits_in(self._capacity) else ""
        if is_firewall_label(label):
            return ""
        label = resolve_provider_label(label)
        if not self._hosted_prefix or not label.startswith(self._hosted_prefix):
            return ""
        is_same_architecture = parse_label_architecture(label) in ("", get_architecture())
        return f"this machine substitutes for {self._hosted_prefix}*" if is_same_architecture else ""


def _is_essential(label: str) -> bool:
    """Return whether a label is a requirement that no other label of the job can stand in for."""
    return label in (CONTAINERS_LABEL, INTERNET_ONLY_LABEL) or is_firewall_label(label)
