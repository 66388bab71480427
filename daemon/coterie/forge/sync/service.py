"""The daemon component for repositories: the commands, the three pollers and the webhook."""

import os
from collections.abc import Awaitable, Callable, Collection, Container, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final, Literal

import structlog
import trio

from coterie.cluster.secrets.given_values import GivenValues
from coterie.cluster.secrets.repository_owners import advise_confirmation, has_unconfirmed_owner
from coterie.cluster.secrets.shared_service import SharedValueService
from coterie.cluster.singleton_tasks import SingletonTasks
from coterie.cluster.triggers.polling_views import DiscoveryView, LookedAfterView, ReasonsView, WebhookView
from coterie.cluster.triggers.registered_repositories import RegisteredFile
from coterie.cluster.triggers.views import AddOptions, PatternView, RepositoryView
from coterie.forge.client.clients import ForgeClients
from coterie.forge.credentials.app_key import AppKey
from coterie.forge.events.pushers import read_webhook_pushers
from coterie.forge.hosts import parse_owner
from coterie.forge.repositories.access import RepositoryAccess
from coterie.forge.repositories.commit_workflows import RunStarter
from coterie.forge.repositories.dispatch import Dispatcher
from coterie.forge.repositories.pollers import Poller
from coterie.forge.repositories.recorder import FORGE_LAG_S
from coterie.forge.repositories.repository_sync import RepositorySync
from coterie.forge.repositories.subscription import Subscription
from coterie.forge.repositories.watch_list import WatchList
from coterie.forge.repositories.watcher import RepositoryWatcher
from coterie.forge.sync.added import AddedRepositories
from coterie.forge.sync.added_list import FILE_NAME, AddedList
from coterie.forge.sync.added_poller import AddedPoller
from coterie.forge.sync.commands import RepositoryCommands
from coterie.forge.sync.discovery import DiscoveryPoller
from coterie.forge.sync.discovery_status import build_owner_view, build_polled_view, format_time
from coterie.forge.sync.lister import ListRepositories, RepositoryLister
from coterie.forge.sync.listing import (
    build_reasons_view,
    build_repository_view,
    get_poll_time,
    list_access_problems,
    list_duplicate_problems,
)
from coterie.forge.sync.mirrors import Mirrors
from coterie.forge.sync.pattern_service import PatternService
from coterie.forge.sync.poller import DiscoveryRules, OwnerPoller
from coterie.forge.sync.refresher import WorkflowRefresher
from coterie.forge.sync.renames import list_rename_problems
from coterie.forge.sync.shared_repositories import SharedRepositories
from coterie.forge.sync.webhook import SECRET_VARIABLE, WebhookServer
from coterie.formats.findings import is_rejected_token
from coterie.node.transfer.blob_fetcher import BlobFetcher
from coterie.sandbox.untrusted_files import remove_tree
from coterie.system.error_boundaries import keep_running
from coterie.system.wall_clock import unix_ms
from coterie_protocols.errors import NotFound, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.repositories import Repository, RepositoryMode

NO_SECRET_MESSAGE: Final = f"set `webhook_secret`, or {SECRET_VARIABLE} in the daemon's environment"
DISCOVERY_INTERVAL_S: Final = 60.0

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class RepositorySettings:
    """The settings of repositories. `owners` are as written by the user.

    `forge_interval_s` is None unless the user chose it. `webhook` is HOST:PORT, or empty if the webhook is disabled.
    `job_tokens` applies to watched and discovered repositories.
    """

    data_dir: Path
    interval_s: float
    forge_interval_s: float | None = None
    owners: tuple[str, ...] = ()
    rules: DiscoveryRules = field(default_factory=DiscoveryRules)
    job_tokens: bool = False
    webhook: str = ""
    forge_lag_s: float = FORGE_LAG_S
    app: AppKey | None = None
    webhook_secret: str = field(default="", repr=False)


class RepositoryService:
    """All repositories, whether added, watched, discovered or registered."""

    def __init__(
        self,
        settings: RepositorySettings,
        starter: RunStarter,
        blob_fetcher: BlobFetcher,
        singleton_tasks: SingletonTasks,
        given: GivenValues,
        lister: ListRepositories | None = None,
        environment: Mapping[str, str] = os.environ,
    ) -> None:
        node = starter.node
        self._settings, self._node, self._registry = settings, node, starter.registry
        directory, rules = settings.data_dir, settings.rules
        remove_tree(starter.staging_dir)  # partial archives left by a killed daemon
        starter.staging_dir.mkdir(mode=0o700, parents=True)
        self.sync = RepositorySync(starter, settings.forge_lag_s)
        self.clients, self._mirrors = ForgeClients(environment, app=settings.app), Mirrors(directory / "mirrors")
        watch_list = WatchList(directory / "repositories.json")
        self.watcher = RepositoryWatcher(watch_list, self.sync, settings.interval_s, settings.job_tokens)
        owners = tuple(parse_owner(owner, environment) for owner in settings.owners)
        added_list = AddedList(directory / FILE_NAME)
        shared = SharedRepositories(given, self._apply_shared_credentials)
        self.added = AddedRepositories(node, added_list, self.clients, self._mirrors, shared, rules.allow, owners)
        self.added_poller = AddedPoller(self.added, self.sync, settings.interval_s, settings.forge_interval_s)
        self._interval_s, lister = settings.forge_interval_s or DISCOVERY_INTERVAL_S, lister or RepositoryLister().list
        self.owner_pollers = tuple(
            OwnerPoller(owner, self._interval_s, rules, self.sync, self._mirrors, singleton_tasks, self.clients, lister)
            for owner in owners
        )
        self._pollers: Mapping[RepositoryMode, Poller] = {
            "added": self.added_poller,
            "watched": self.watcher,
            "discovered": DiscoveryPoller(self.owner_pollers, self.sync, self._mirrors, settings.job_tokens),
        }
        self.values = SharedValueService(
            node, *starter.registry.submitter.stores, unix_ms, self.watcher.get_bound_names
        )
        self.commands = RepositoryCommands(self.added_poller, self.watcher, self.values)
        self.patterns = PatternService(self.commands, self.added, self._interval_s)
        self.audit_added: Callable[[Repository], Awaitable[list[str]]] | None = None
        """Inspects a repository that was just added, and returns warnings that the listing lacks."""
        self.dispatcher = Dispatcher(self.sync, blob_fetcher, self.subscribe, self._is_leader)
        self.refresher = WorkflowRefresher(self.sync, blob_fetcher, self.subscribe, self._list_records)
        self.app_subscribers: list[Callable[[AppKey | None], None]] = []
        """They are told which App to use whenever that may have changed."""
        self._webhook_scope = trio.CancelScope()
        self.set_webhook_secret(settings.webhook_secret)
        shared.refresh()

    def _apply_shared_credentials(self, ids: Collection[str]) -> None:
        """Stop using the previous credentials, and retry what they may have failed at. An own App wins."""
        shared = self.added.shared
        self.clients.app = self._settings.app or shared.app
        self.clients.discard_all()
        for subscriber in self.app_subscribers:
            subscriber(self.clients.app)
        for repository in filter(None, map(self._node.coterie.repositories.get, ids)):
            self.added_poller.poll_now(repository)
            self.commands.on_access(repository)

    def set_webhook_secret(self, secret: str) -> None:
        """Restart the webhook with another secret, or stop it if there is none."""
        is_enabled = self._settings.webhook and secret
        self._webhook = WebhookServer(secret.encode(), self.handle_delivery, unix_ms) if is_enabled else None
        self._webhook_problem = "" if secret else NO_SECRET_MESSAGE
        self._webhook_scope.cancel()

    async def run(self) -> None:
        """Poll and serve the webhook until cancelled."""
        try:
            async with trio.open_nursery() as nursery:
                polls = (poller.run for poller in self._pollers.values())
                for task in (*polls, self.dispatcher.run, self._listen, self.patterns.run):
                    nursery.start_soon(keep_running, task)
        finally:
            await self.clients.aclose()

    # -- access ---------------------------------------------------------------------------------------------------

    def _find_record(self, repository_id: str) -> Repository | None:
        """Return a repository's record. A machine that may not publish records still knows what it watches."""
        entry = self.watcher.entries.get(repository_id)
        return self.watcher.describe(entry) if entry else self._node.coterie.repositories.get(repository_id)

    async def subscribe(self, repository_id: str) -> Subscription | None:
        """Return this machine's subscription to a repository, or None if it has no access. May raise UserError."""
        repository = self._find_record(repository_id)
        return await self._pollers[repository.mode].subscribe(repository) if repository else None

    async def find_access(self, repository_id: str) -> RepositoryAccess | None:
        """Return None unless this machine's owner added, watched or allowed a repository. May raise UserError."""
        repository = self._find_record(repository_id)
        return await self._pollers[repository.mode].find_access(repository) if repository else None

    def _find_poller(self, repository: Repository) -> PeerId | None:
        poller = self._pollers.get(repository.mode)  # nobody polls a registered repository
        return poller.find_leader(repository) if poller else None

    def _is_leader(self, repository_id: str) -> bool:
        repository = self._node.coterie.repositories.get(repository_id)
        return repository is not None and self._find_poller(repository) == self._node.me

    # -- webhook --------------------------------------------------------------------------------------------------

    async def handle_delivery(self, payload: Mapping[str, Any]) -> None:
        """Sync the repository that a webhook delivery names."""
        described, pushers = payload["repository"], read_webhook_pushers(payload)
        for poller in self._pollers.values():
            await poller.handle_delivery(described, pushers)

    async def _listen(self) -> None:
        while True:
            with trio.CancelScope() as self._webhook_scope:
                await self._serve_webhook()
                await trio.sleep_forever()

    async def _serve_webhook(self) -> None:
        if self._webhook is None:
            if self._settings.webhook:
                log.warning("the webhook is disabled", reason=self._webhook_problem)
            return
        host, _, port = self._settings.webhook.rpartition(":")
        try:
            await self._webhook.run(host.strip("[]"), int(port))
        except OSError as error:  # polling continues without the webhook
            self._webhook_problem = f"cannot listen on {self._settings.webhook}: {error.strerror}"
            log.warning("the webhook is disabled", reason=self._webhook_problem)

    # -- commands -------------------------------------------------------------------------------------------------

    async def add(
        self,
        location: str,
        name: str,
        token: str,
        pull_request_target: bool | None,
        default_permissions: Literal["read", "write"] | None = None,
        files: tuple[str, ...] = (),
        comment_commands: bool | None = None,
        reuse_results: bool | None = None,
        is_shared: bool = False,
        share_workflows: bool | None = None,
        confirms_owner: bool = False,
    ) -> RepositoryView:
        """Add a repository, or give this machine access to one. Raise UserError on failure."""
        notes: list[str] = []
        options = AddOptions(
            pull_request_target, default_permissions, comment_commands, reuse_results, share_workflows, files
        )
        repository = await self.commands.add(
            location, name, token, options, is_shared=is_shared, confirms_owner=confirms_owner, notes=notes
        )
        warnings = await self.audit_added(repository) if self.audit_added else []
        view = self._build_view(repository, self._registry.list_files())
        if token and is_shared:  # the other servers have not tried the new token yet
            problems = tuple(problem for problem in view.problems if not is_rejected_token(problem))
            view = replace(view, problem=next(iter(problems), ""), problems=problems)
        return replace(view, warnings=(*view.warnings, *warnings), notes=tuple(notes))

    async def add_pattern(
        self, text: str, token: str, options: AddOptions, is_automatic: bool | None, is_shared: bool, is_migration: bool
    ) -> PatternView:
        return await self.patterns.add(text, token, options, is_automatic, is_shared, is_migration)

    def list_patterns(self) -> tuple[PatternView, ...]:
        return self.patterns.list_views()

    async def remove(self, name: str, *, is_local: bool) -> None:
        """Remove a repository or a pattern, or only this machine's access. Raise UserError on failure."""
        files = self._registry.list_files()
        records = self._list_records(files)
        try:
            repository = self.commands.find(name, records)
        except NotFound:
            target = self.commands.find(name, [*records, *self.patterns.list_removable()])
            await self.patterns.remove(target, is_local=is_local)
            return
        if repository.mode == "registered" and not is_local:
            for file in files:
                if file.repository.id == repository.id:
                    await self._registry.unregister(file.name)
            return
        if repository.mode == "discovered" and self._find_poller(repository) is not None:
            raise UserError(f"{repository.name} was discovered", "remove it from `allow` in the `policy` setting")
        await self.commands.remove(repository, is_local=is_local)

    async def watch(self, directory: str, name: str, branches: tuple[str, ...]) -> RepositoryView:
        """Start watching a directory. Raise UserError on failure."""
        return self._build_view(await self.watcher.watch(directory, name, branches), self._registry.list_files())

    async def unwatch(self, directory: str) -> None:
        """Stop watching a directory. Raise NotFound if it is not watched."""
        await self.watcher.unwatch(directory)

    def list_repositories(self) -> tuple[RepositoryView, ...]:
        """Return all repositories, with this machine's watched directories first."""
        files = self._registry.list_files()
        return tuple(self._build_view(repository, files) for repository in self._list_records(files))

    def list_reasons(self, name: str, commit: str, ids: Container[str] | None = None) -> ReasonsView:
        views = (
            build_reasons_view(self._node, repository, self._find_poller(repository), commit.lower())
            for repository in sorted(self._list_records(), key=lambda repository: repository.state)
            if name.lower() in ("", repository.name.lower()) and (ids is None or repository.id in ids)
        )
        return ReasonsView(tuple(views))

    def _list_records(self, files: Sequence[RegisteredFile] = ()) -> list[Repository]:
        watched = self.watcher.entries
        others = (repository for repository in self._node.coterie.repositories if repository.id not in watched)
        registered = {file.repository.id: file.repository for file in files if file.repository.mode == "registered"}
        return [*map(self.watcher.describe, watched.values()), *others, *registered.values()]

    def _build_view(self, repository: Repository, files: Sequence[RegisteredFile]) -> RepositoryView:
        state, problem = self.sync.states.get(repository.id), self.watcher.problems.get(repository.id, "")
        view = build_repository_view(self._node, repository, self._find_poller(repository), state, problem)
        problems = [*view.problems, *list_duplicate_problems(repository, files)]
        if has_unconfirmed_owner(self._node, self._node.coterie.repositories.get(repository.id) or repository):
            warning = f"its owner has changed, so its jobs get no secrets; {advise_confirmation(repository.name)}"
            view = replace(view, warnings=(warning, *view.warnings))
        if repository.former_names:
            bound_names = self._registry.submitter.list_bound_repositories()
            problems += list_rename_problems(self._node, repository, bound_names, self._settings.rules.allow)
        view = replace(view, problem=problems[0] if problems else "", problems=tuple(problems))
        view = replace(view, is_shared=repository.id in self.added.shared.shares)
        if (entry := self.watcher.entries.get(repository.id)) is None:
            return view
        refs, names = len(entry.refs), entry.bound_names
        return replace(view, directory=entry.directory, branches=entry.branches, refs=refs, bound_names=names)

    def _list_polled_views(self) -> Iterator[LookedAfterView]:
        """Yield the repositories on forges that this machine has polled, and the added ones that have a problem."""
        states = {id_: state for id_, state in self.sync.states.items() if state.subscription.api is not None}
        added = {item.id: item for item in self._node.coterie.repositories if item.mode == "added"}
        for id_, repository in ({id_: state.subscription.repository for id_, state in states.items()} | added).items():
            shared = list_access_problems(self._node, repository, self._find_poller(repository)) if id_ in added else ()
            state, problem = states.get(id_), next(iter(shared), "")
            if state is not None:
                at_ms = get_poll_time(state, self._find_poller(repository), self._node.me)
                yield build_polled_view(self._node, repository, at_ms, state.problem or problem)
            elif problem:
                yield build_polled_view(self._node, repository, 0, problem)

    def status(self) -> DiscoveryView:
        """Return the state of the owners and their repositories."""
        hook = self._webhook
        counts = (hook.accepted, hook.rejected, format_time(hook.last_ms)) if hook else (0, 0, None)
        return DiscoveryView(
            interval_s=self._interval_s,
            allow=self._settings.rules.allow,
            owners=tuple(build_owner_view(self._node, poller) for poller in self.owner_pollers),
            repositories=tuple(sorted(self._list_polled_views(), key=lambda view: view.repository)),
            webhook=WebhookView(self._settings.webhook, *counts, self._webhook_problem)
            if self._settings.webhook
            else None,
        )
