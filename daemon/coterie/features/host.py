"""What a feature gets from the daemon, and where it adds to the daemon."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from pathlib import Path

from prometheus_client.registry import Collector

from coterie.actions.runner.jobs.feature_actions import FeatureAction, OpenNamedDirectory, SavedParts
from coterie.actions.runner.jobs.job_runner import JobRunner
from coterie.actions.runner.plans import RunPlanCache
from coterie.actions.runner.runner import FindDaemonTask
from coterie.api.services import ApiExtensions
from coterie.cluster.interface import ArtifactSource, MapSummary, RunViews
from coterie.cluster.overview.overview import OverviewQueries
from coterie.cluster.repair.run_blobs import RunBlobs
from coterie.cluster.retention.feature_stores import FeatureStore
from coterie.cluster.retention.inventory import Inventory
from coterie.cluster.runs.links import RunLinks
from coterie.cluster.runs.reruns import RerunPlanner
from coterie.cluster.runs.submission import Submitter
from coterie.cluster.secrets.job_values import JobValueResolver
from coterie.cluster.secrets.shared_service import SharedValueService
from coterie.cluster.singleton_tasks import SingletonTasks
from coterie.cluster.triggers.automatic_runs import ConvertRegistration, TriggerLauncher, keep_registration
from coterie.cluster.triggers.polling_views import RunnerQueueView
from coterie.cluster.triggers.registry import WorkflowRegistry
from coterie.features import iter_features, load_target
from coterie.forge.credentials.app_key import AppKey
from coterie.forge.reporting.reporter import CommentUpdater
from coterie.forge.sync.service import RepositoryService
from coterie.formats.map_progress import BatchProgress
from coterie.node.interface import Node
from coterie.node.ports.blobs import Blobs
from coterie.node.ports.network import MemberStreams
from coterie.node.ports.relay import TokenIssuer
from coterie.node.transfer.blob_fetcher import BlobFetcher
from coterie.settings.model import ModelT
from coterie.settings.reloader import BackgroundTask, SettingsReloader
from coterie.settings.settings import Settings
from coterie_protocols.clock.ops import Register
from coterie_protocols.effects import StartTask
from coterie_protocols.names import Cid, PeerId
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.triggers.registrations import Registration
from coterie_protocols.workflow.secrets.sealed_secrets import ScopedValues

OpenSaves = Callable[[Run, str, Cid], SavedParts]
"""Takes a task, and the claim under which it saves. A reader has none."""
PublishProgress = Callable[[StartTask, BatchProgress], None]


@dataclass(frozen=True, slots=True)
class ListResults:
    """Gives a run's jobs the results of its lists. Both functions take the run and the dispatcher's job first."""

    read_page: Callable[[str, str, int, str], Awaitable[bytes]]
    fetch_part: Callable[[str, str, str], Awaitable[Path]]


@dataclass(slots=True, kw_only=True)
class Extensions(ApiExtensions):
    """What features add to the daemon. Each default is the daemon's behavior without any feature."""

    tasks: list[BackgroundTask] = field(default_factory=list[BackgroundTask])
    """They run until the daemon stops, and are restarted after an internal error."""
    metrics: list[Collector] = field(default_factory=list[Collector])
    actions: dict[str, FeatureAction] = field(default_factory=dict[str, FeatureAction])
    """The implementations of actions that `runner/built_in` only declares."""
    stores: list[FeatureStore] = field(default_factory=list[FeatureStore])
    map_summaries: list[MapSummary] = field(default_factory=list[MapSummary])
    save_openers: list[OpenSaves] = field(default_factory=list[OpenSaves])
    state_openers: list[OpenNamedDirectory] = field(default_factory=list[OpenNamedDirectory])
    progress_publishers: list[PublishProgress] = field(default_factory=list[PublishProgress])
    artifact_sources: list[ArtifactSource] = field(default_factory=list[ArtifactSource])
    list_results: list[ListResults] = field(default_factory=list[ListResults])
    find_daemon_task: FindDaemonTask = lambda _: None
    convert_registration: ConvertRegistration = keep_registration
    job_tokens: TokenIssuer | None = None
    update_pull_request_comment: CommentUpdater | None = None
    may_quote_logs: Callable[[str], bool] = lambda _: False
    """Returns whether the commit statuses of a repository may quote its logs."""
    list_runner_queues: Callable[[], tuple[RunnerQueueView, ...]] = tuple
    get_dashboard_address: Callable[[], str] = str

    async def convert(self, registration: Registration) -> Register:
        """Call `convert_registration`, for the services that are built before the features are installed."""
        return await self.convert_registration(registration)


@dataclass(frozen=True, slots=True, kw_only=True)
class FeatureHost:
    """The argument of a feature's `install` function, which builds its services and adds them to `extensions`."""

    extensions: Extensions
    settings: Settings
    """The core's settings at the start. `reloader` reports later changes."""
    reloader: SettingsReloader

    # The node
    node: Node
    blobs: Blobs
    blob_fetcher: BlobFetcher
    run_blobs: RunBlobs
    streams: MemberStreams
    singleton_tasks: SingletonTasks
    inventory: Inventory
    sign: Callable[[bytes], bytes]
    """Signs a message with this machine's key. Each kind of message needs its own prefix."""
    open_sealed: Callable[[str, PeerId], ScopedValues]
    """Decrypts with this machine's key what the given author has sealed. Raises NotARecipient or BadMessage."""
    is_leaving: Callable[[], bool]
    """Returns whether this machine is handing over its files."""

    # Runs
    daemon: RunViews
    overview: OverviewQueries
    submitter: Submitter
    reruns: RerunPlanner
    registry: WorkflowRegistry
    launcher: TriggerLauncher
    links: RunLinks
    shared_values: SharedValueService

    # The jobs on this machine
    jobs: JobRunner
    job_values: JobValueResolver
    plans: RunPlanCache

    # The forge
    repositories: RepositoryService
    app_key: AppKey | None
    """This machine's own App. `repositories` may have a shared one instead."""

    def read_settings(self, model: type[ModelT]) -> ModelT:
        """Return the settings in effect, as the model that the feature declares. Live settings follow the file."""
        return self.reloader.current.read(model)

    def install_features(self) -> None:
        """Install all features. Raise UserError if a file that the settings of one name is unusable."""
        for package, feature in iter_features():
            if feature.install:
                load_target(f"{package}.{feature.install}")(self)
