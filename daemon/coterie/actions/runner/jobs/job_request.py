"""What the runner needs for one job."""

from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

from coterie.actions.runner.jobs.cancellation import Cancellation
from coterie.actions.runner.jobs.contexts import (
    JobConfig,
)
from coterie.actions.runner.jobs.feature_actions import FindFeatureAction, find_no_action
from coterie.actions.runner.output.step_records import StepResult, ignore_step_result
from coterie.node.ports.tasks import ArtifactStore, LogWriter
from coterie.sandbox.kill_switch import KillSwitch
from coterie_protocols.workflow.authority.job_access import FULL_CACHE_ACCESS, CacheAccess
from coterie_protocols.workflow.model import PlannedJob

if TYPE_CHECKING:
    from coterie.actions.runner.job_images.store import UnpackedImage
    from coterie.node.ports.debugger import Debugger
    from coterie.node.ports.job_api import JobApi
    from coterie.node.ports.relay import PermissionResolver, TokenIssuer


@dataclass(frozen=True, slots=True)
class JobRequest:
    """A job to run, with its per-job dependencies. `source` is the tar file of the submitted tree."""

    config: JobConfig
    job: PlannedJob
    source: Path | None
    store: ArtifactStore
    log: LogWriter
    report: Callable[[str, int], None]
    on_step: Callable[[StepResult], None] = ignore_step_result
    cancellation: Cancellation = field(default_factory=Cancellation)
    kill_switch: KillSwitch = field(default_factory=KillSwitch)
    get_permissions: "PermissionResolver" = dict[str, str]
    cache_access: CacheAccess = FULL_CACHE_ACCESS
    debugger: "Debugger | None" = None
    api: "JobApi | None" = None
    """The API through which the job submits worker tasks. Only a daemon has one."""
    tokens: "TokenIssuer | None" = None
    """The source of `github.token`. Only a daemon has one."""
    image: "UnpackedImage | None" = None
    """The image that the job runs in. `JobRunner` sets it."""
    no_image_reason: str = ""
    """Why the job runs without the image of its label. `JobRunner` sets it."""
    find_feature_action: FindFeatureAction = find_no_action
