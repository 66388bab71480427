"""Starts the workflows that an event triggers, and registers the default branch's workflows."""

import errno
import secrets
from collections import Counter
from collections.abc import Awaitable, Callable, Generator, Iterable, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import lru_cache
from pathlib import Path
from typing import Final

import structlog
import trio

from coterie.actions.runner.actions.action_errors import CalledWorkflowUnavailable
from coterie.cluster.requests import SubmitRequest
from coterie.cluster.runs.reuse import prefer_providers
from coterie.cluster.runs.submission import TITLE_CHARS_MAX, get_next_run_number
from coterie.cluster.triggers.automatic_runs import AutomaticSubmitter
from coterie.cluster.triggers.registry import WorkflowRegistry
from coterie.forge.check_names import read_workflow_name
from coterie.forge.events.events import RepositoryEvent, get_account_id
from coterie.forge.events.payloads import complete_event, describe_sender
from coterie.forge.events.pushes import read_commit
from coterie.forge.events.reasons import STAYS_ON_FORGE, ReasonCollector
from coterie.forge.repositories.commit_files import list_workflow_files, pack_commit, read_workflow_files
from coterie.forge.repositories.generated_workflows import build_failing_workflow
from coterie.forge.repositories.git import GitReadError, GitRepository
from coterie.forge.repositories.host_outages import RETRY_S_MAX, HostOutages
from coterie.forge.repositories.names import build_name_prefix, get_canonical_name, shorten_name
from coterie.forge.repositories.pushing_steps import list_pushing_jobs
from coterie.forge.repositories.subscription import Subscription
from coterie.node.interface import Node
from coterie.node.ports.blobs import Blobs, BlobTooLarge
from coterie.source.git.repository_names import build_repository_facts
from coterie.system.disk import DiskFailed, explain_os_error
from coterie.system.error_boundaries import InternalError, contain_errors
from coterie.system.exception_groups import flatten_exceptions
from coterie_protocols.clock.ops import Submit, TriggerKey
from coterie_protocols.clock.people import UNKNOWN_USER
from coterie_protocols.clock.provenance import Provenance
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import NotAllowed, TryLater, UserError
from coterie_protocols.replica.local_requests import require_recordable
from coterie_protocols.scheduling.repositories import Repository
from coterie_protocols.scheduling.triggers.workflow_starter import WORKFLOW_RUN
from coterie_protocols.workflow.authority.privileged_jobs import find_artifact_reader
from coterie_protocols.workflow.events.trigger_filters import decide, get_string_at
from coterie_protocols.workflow.model import Json, Trigger
from coterie_protocols.workflow.planning.plan import parse_triggers
from coterie_protocols.workflow.planning.static_contexts import build_repository_payload, parse_ref_metadata
from coterie_protocols.workflow.run_metadata import RunMetadata
from coterie_protocols.workflow.syntax.tags import read_tags_untrusted

COMMIT_EVENTS: Final = frozenset({"push", "pull_request", "pull_request_target", "workflow_call"})
"""A workflow that has no other triggers is not registered."""
TRANSIENT_ERRORS: Final = (TryLater, DiskFailed, GitReadError)
"""Errors that may not recur on the next poll. Any other error is caused by the workflow itself."""
_PATH_ERRNOS: Final = (errno.ENAMETOOLONG, errno.ELOOP, errno.ENOTDIR, errno.EISDIR, errno.EILSEQ, errno.E2BIG)
"""The OS errors that the names in a commit can cause. The others are faults of this machine."""
SUBJECT_CHARS_MAX: Final = 180
VERSIONS_MAX: Final = 50
"""The number of earlier versions of an invalid workflow that are searched for a valid one."""
PARSED_MAX: Final = 128
UNAPPROVED_S_MAX: Final = 20.0
"""How long the workflows of a fork are examined for one event before anyone has approved them."""
UNAPPROVED_BYTES_MAX: Final = 128 * 1024
"""The total size up to which the workflows that a fork has changed are read at all before that."""

PusherLookup = Callable[[], Awaitable[Json]]

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class RunStarter:
    """The services that turn a commit into runs. Commits are archived in `staging_dir`."""

    node: Node
    registry: WorkflowRegistry
    automatic: AutomaticSubmitter
    blobs: Blobs
    staging_dir: Path


@dataclass(slots=True)
class CommitWorkflows:
    """The workflows of one repository, during one sync. `synced` is the Lamport time of the previous sync."""

    starter: RunStarter
    subscription: Subscription
    git: GitRepository
    synced: int = 0
    outages: HostOutages | None = None
    """None for a command, which reports a temporary failure instead of retrying."""
    reasons: ReasonCollector = field(default_factory=ReasonCollector)
    _trees: dict[str, str] = field(default_factory=dict[str, str])
    _files: dict[str, Mapping[str, str]] = field(default_factory=dict[str, Mapping[str, str]])
    _archives: dict[tuple[str, ...], Cid] = field(default_factory=dict[tuple[str, ...], Cid])

    @property
    def repository(self) -> Repository:
        return self.subscription.repository

    async def read_files(self, commit: str) -> Mapping[str, str]:
        """Return the text of each workflow file in a commit, by path. Raise UserError on failure."""
        if commit not in self._files:
            self._files[commit] = await read_workflow_files(self.git, commit, self.subscription.workflow_dirs)
        return self._files[commit]

    def is_enabled(self, path: str, text: str) -> bool:
        """Return whether a workflow runs on the coterie. In a discovered repository, its tags must say so."""
        if self.subscription.get_mode(path) not in ("run", "moved"):
            return False
        return not self.subscription.requires_tags or read_tags_untrusted(text).route != "github"

    async def select(self, event: RepositoryEvent) -> list[str]:
        """Return the workflows that an event starts. Raise UserError on failure.

        As on GitHub, every push also reports the files that cannot be parsed. So does a pull request from a fork, for
        whose commits there are no pushes.
        """
        if event.name not in self.subscription.served_events:
            return []
        paths: list[str] = []
        self.reasons.begin(event)
        # A fork's approval request would be a status on the forge.
        may_be_shadowed = not event.is_fork and event.name != "pull_request_target"
        for path, text in (await self.read_files(event.commit)).items():
            is_shadowed = may_be_shadowed and self.subscription.get_mode(path) == "shadow"
            if not is_shadowed and not self.is_enabled(path, text):
                self.reasons.decline(event, path, STAYS_ON_FORGE, is_triggered=event.name in text)  # saves parsing it
                continue
            # A large file, or many patterns and changed paths, can take seconds.
            reason, is_triggered = await trio.to_thread.run_sync(_decide, path, text, event, abandon_on_cancel=True)
            if reason:
                self.reasons.decline(event, path, reason, is_triggered=is_triggered)
            else:
                paths.append(path)
        return paths

    async def may_start(self, event: RepositoryEvent) -> bool:
        """Return whether a fork's event starts a workflow, or finding out costs too much. May raise UserError."""
        if event.is_fork:
            changed = None if event.changed is None else set(event.changed)
            files = await list_workflow_files(self.git, event.commit, self.subscription.workflow_dirs)
            if sum(size for path, _, size in files if changed is None or path in changed) > UNAPPROVED_BYTES_MAX:
                return True
        with trio.move_on_after(UNAPPROVED_S_MAX):
            return bool(await self.select(event))
        return True

    async def build_runs(self, events: Iterable[RepositoryEvent]) -> list[Submit]:
        """Return the runs that the events of one change start. A workflow that cannot start becomes a failed run.

        Raise UserError if the change has to be retried.
        """
        runs, earlier = list[Submit](), Counter[str]()
        for event in events:
            selected = await self.select(event)
            paths = [path for path in selected if not self._has_run(path, event)]
            returned = await self.subscription.find_returned(paths)
            for path in selected:
                if path in returned:
                    self.reasons.decline(event, path, STAYS_ON_FORGE)
                else:
                    self.reasons.start(event, path)
            paths = [path for path in paths if path not in returned]
            complete = await complete_event(self.subscription, self.git, event) if paths else event
            for path in paths:
                runs.append(await self.build_reported_run(path, complete, earlier[path]))
                earlier[path] += 1
        return runs

    async def build_reported_run(self, path: str, event: RepositoryEvent, earlier: int = 0) -> Submit:
        """Like `build_run`, but a workflow that cannot start becomes a failed run."""
        try:
            return await self.build_run(path, event, earlier)
        except (*TRANSIENT_ERRORS, NotAllowed):
            raise
        except UserError as error:
            log.warning("invalid workflow", workflow=path, ref=event.ref, reason=error.message)
            text = build_failing_workflow(path, self._files[event.commit][path], event.name, error)
            return await self._plan(self.build_request(path, {path: text}, event), None, event)

    async def build_run(self, path: str, event: RepositoryEvent, earlier: int = 0) -> Submit:
        """Plan one workflow, of which `earlier` runs are planned but not submitted. Raise UserError on failure."""
        with _contain_planning_errors(path), self._retry_during_outage():
            return await self._build_run(path, event, earlier)

    @contextmanager
    def _retry_during_outage(self) -> Generator[None]:
        """Raise TryLater if a called workflow is unavailable, unless that has lasted too long."""
        try:
            yield
        except CalledWorkflowUnavailable as error:
            if self.outages is not None and self.outages.record(error.host):
                raise TryLater(error.message, f"polls try again for up to {RETRY_S_MAX:g} s") from None
            raise

    async def _build_run(self, path: str, event: RepositoryEvent, earlier: int) -> Submit:
        files = await self.read_files(event.commit)
        if isinstance(error := _parse(path, files[path]), UserError):
            raise error.with_traceback(None)
        source = await self._archive_commit(event.commit, event.ref, files[path], event.name)
        request = self.build_request(path, files, event)
        if earlier:
            number = self.get_next_number(request) + earlier
            request = replace(request, git=request.git | RunMetadata(run_number=str(number)))
        reader = find_artifact_reader(request.files).removeprefix("./")
        request = replace(request, git=request.git | RunMetadata(artifact_reader=reader).drop_empty())
        if self.subscription.get_mode(path) == "shadow":
            pushing = " ".join(await list_pushing_jobs(path, files[path], self.git, event.commit))
            request = replace(request, git=request.git | RunMetadata(pushing_jobs=pushing).drop_empty())
        tree, head = await self._read_tree(event.commit), get_string_at(event.payload, "pull_request", "head", "sha")
        if head and await self.git.query_line("rev-parse", "--verify", "--end-of-options", f"{head}^{{tree}}") == tree:
            request = replace(request, git=request.git | RunMetadata(equivalent_head=head))
        return await self._plan(request, source, event, tree)

    async def _read_tree(self, commit: str) -> str:
        if commit not in self._trees:
            self._trees[commit] = get_string_at(await read_commit(self.git, commit), "tree_id")
        return self._trees[commit]

    def get_next_number(self, request: SubmitRequest) -> int:
        request = replace(request, git=request.git.with_provenance(self.repository.build_provenance()))
        return get_next_run_number(request, self.starter.node)

    async def _plan(self, request: SubmitRequest, source: Cid | None, event: RepositoryEvent, tree: str = "") -> Submit:
        trigger_key = self._build_trigger_key(request.file, event)
        mode, provenance = self.subscription.get_mode(request.file), self.build_provenance(event)
        moved_as = read_workflow_name(request.text) if mode == "moved" else ""
        provenance = replace(provenance, moved_as=moved_as, is_shadow=mode == "shadow", tree=tree)
        submitter = self.starter.registry.submitter
        op = await submitter.build_op(request, source, trigger_key, provenance, self.subscription.find_shared)
        require_recordable(op)
        return prefer_providers(op, self.starter.node) if self.repository.reuse_results else op

    def _has_run(self, path: str, event: RepositoryEvent) -> bool:
        """Return whether a poller that records no transitions has started a workflow for this event."""
        node = self.starter.node
        run = node.runs.find_by_trigger(self._build_trigger_key(path, event))
        if run is None or run.submission is None or run.submission.op.forge_order is not None:
            return False
        return node.coterie.repositories.is_submitted_by_poller(run)

    def _build_trigger_key(self, path: str, event: RepositoryEvent) -> TriggerKey:
        """Return the key that makes an event run once even without transitions.

        The same event can happen twice, as with a force push back to an earlier commit. A run that predates the
        previous sync belongs to the earlier occurrence. Each machine that watches a clone has its own cursors and may
        lag behind the others, so only its own runs count there.
        """
        key = TriggerKey(self.qualify_name(path), f"{event.name}/{shorten_name(event.subject, SUBJECT_CHARS_MAX)}")
        node = self.starter.node
        run = node.runs.find_by_trigger(key)
        header = run.submission.header if run and run.submission else None
        if header is None or (not self.repository.is_shared and header.author != node.me):
            return key
        return replace(key, key=f"{key.key}/{self.synced}") if header.lamport <= self.synced else key

    def qualify_name(self, path: str) -> str:
        """Return the coterie-wide name of a workflow in this repository."""
        return shorten_name(f"{get_canonical_name(self.repository)}:{path}")

    async def inspect(self, commit: str) -> tuple[dict[str, str], set[str]]:
        """Return the first error of each invalid workflow in a commit, and the triggers that are not served."""
        errors: dict[str, str] = {}
        unserved: set[str] = set()
        for path, text in (await self.read_files(commit)).items():
            triggers = _parse(path, text) if self.is_enabled(path, text) else ()
            if isinstance(triggers, UserError):
                errors[path] = triggers.message.partition("\n")[0]
            else:
                unserved.update(*map(self.subscription.list_unserved, triggers))
        return errors, unserved

    async def adds_automatic_trigger(self, commit: str) -> bool:
        """Return whether a commit has an unregistered schedule or `workflow_run` trigger. May raise UserError."""
        registrations = self.starter.node.coterie.registrations
        for path, text in (await self.read_files(commit)).items():
            triggers = _parse(path, text) if self.is_enabled(path, text) else ()
            existing = registrations.get(self.qualify_name(path))
            events, schedules = (existing.op.events, existing.op.schedules) if existing else ((), ())
            for trigger in () if isinstance(triggers, UserError) else triggers:
                # The registered followers decide which of the commit's jobs may be reused, so any change counts.
                is_outdated = WORKFLOW_RUN not in events or bool(self.repository.reuse_results)
                is_new_follower = trigger.event == WORKFLOW_RUN and is_outdated
                if is_new_follower or not set(trigger.schedules).issubset(schedules):
                    return True
        return False

    async def register(self, commit: str, find_pusher: PusherLookup | None = None) -> tuple[set[str], dict[str, str]]:
        """Register the workflows in the default branch's head `commit`, and unregister those that it no longer has.

        On a forge, `find_pusher` returns the account that pushed `commit`, which is the actor of its schedules.
        Return the registered names, and the errors by path. Raise ApiError if the forge fails, and one of
        TRANSIENT_ERRORS on another temporary failure.
        """
        described = await read_commit(self.git, commit)
        author = get_string_at(described, "author", "name")
        title = get_string_at(described, "message").partition("\n")[0][:TITLE_CHARS_MAX]
        event = RepositoryEvent("", "", self.subscription.default_ref, commit, author, {}, title=title)
        registry, is_shared = self.starter.registry, self.repository.is_shared
        files, names, errors = await self.read_files(commit), set[str](), dict[str, str]()
        owner_id = ""
        for path, current_text in files.items():
            name = self.qualify_name(path)
            text = await self._find_valid_version(path, commit) if self.is_enabled(path, current_text) else None
            triggers = () if text is None else _parse(path, text)
            if text is None or isinstance(triggers, UserError) or {item.event for item in triggers} <= COMMIT_EVENTS:
                continue
            if not names:  # the runs of schedules and of `workflow_run` do not ask the forge for the owner's ID
                owner_id = get_account_id((await self.subscription.describe()).get("owner"))
            names.add(name)
            cause = event
            if find_pusher is not None and any(trigger.schedules for trigger in triggers):
                cause = await self._attribute_schedule(name, event, find_pusher)
            request = self.build_request(path, {**files, path: text}, cause)
            try:
                with _contain_planning_errors(path), self._retry_during_outage():
                    await registry.ensure_registered(
                        name,
                        replace(request, git=request.git | RunMetadata(repository_owner_id=owner_id).drop_empty()),
                        await self._archive_commit(commit, event.ref, text),
                        shared=is_shared,
                        provenance=self.build_provenance(event),
                        find_shared=self.subscription.find_shared,
                    )
            except TRANSIENT_ERRORS:
                raise
            except NotAllowed as error:  # the first machine that watched the repository keeps its schedules
                log.info("workflow not registered", workflow=path, reason=error.message)
            except UserError as error:
                errors[path] = error.message.partition("\n")[0]
        await registry.unregister_stale(build_name_prefix(self.repository), names, shared=is_shared)
        return names, errors

    async def _attribute_schedule(
        self, name: str, event: RepositoryEvent, find_pusher: PusherLookup
    ) -> RepositoryEvent:
        """Keep the pusher that a poller has registered for the same commit. The forge's log soon forgets a push."""
        assert self.subscription.api is not None, "only a forge knows who pushed"
        known = self.starter.registry.read_polled_metadata(name)
        if known.sha == event.commit and known.actor_id and known.actor != UNKNOWN_USER:
            return replace(event, actor=known.actor, actor_id=known.actor_id)
        event = event.caused_by(await find_pusher())
        profile = await describe_sender(self.subscription.api, event)
        return replace(event, actor_id=get_account_id(profile) or event.actor_id)

    async def _find_valid_version(self, path: str, commit: str) -> str | None:
        """Return a workflow's text or, if it is invalid but registered, its last valid version.

        A mistake in a file therefore does not end its schedule.
        """
        text = (await self.read_files(commit))[path]
        if not isinstance(_parse(path, text), UserError):
            return text
        if self.qualify_name(path) not in self.starter.node.coterie.registrations:
            return None
        history = ("rev-list", "--first-parent", f"--max-count={VERSIONS_MAX}", commit, "--", f":(literal){path}")
        for earlier in (await self.git.run_git(*history)).split():
            earlier_text = (await self.read_files(earlier)).get(path)
            if earlier_text is not None and not isinstance(_parse(path, earlier_text), UserError):
                return earlier_text
        return text

    def build_provenance(self, event: RepositoryEvent) -> Provenance:
        provenance = self.repository.build_provenance()
        return replace(provenance, is_fetched=True, is_fork=event.is_fork, pull_request=event.pull_request)

    def build_request(self, path: str, files: Mapping[str, str], event: RepositoryEvent) -> SubmitRequest:
        git = self._build_git_metadata(event)
        details: dict[str, Json] = {}
        if self.repository.host_id.isdecimal() and self.repository.visibility:
            visibility = self.repository.visibility
            details = {"id": int(self.repository.host_id), "private": visibility != "public", "visibility": visibility}
        if isinstance(described := event.payload.get("repository"), dict):
            details |= described
        return SubmitRequest(
            file=path,
            text=files[path],
            event=event.name,
            payload={**event.payload, "repository": build_repository_payload(git) | details},
            inputs=event.inputs,
            git=git,
            files={f"./{name}": text for name, text in files.items()},
            repositories=self.subscription.bound_names,
        )

    def _build_git_metadata(self, event: RepositoryEvent) -> RunMetadata:
        repository, api, described = self.repository, self.subscription.api, event.payload.get("repository")
        optional = RunMetadata(
            server_url=repository.server_url,
            api_url=repository.api_url,
            graphql_url=api.host.graphql if api else "",
            repository_id=repository.host_id if api else "",
            head_ref=get_string_at(event.payload, "pull_request", "head", "ref"),
            base_ref=get_string_at(event.payload, "pull_request", "base", "ref"),
            actor_id=get_account_id(event.payload.get("sender")) or event.actor_id,
            repository_owner_id=get_account_id(described.get("owner") if isinstance(described, dict) else None),
            former_names=repository.former_names,
            requester=event.requester,
            unconfirmed_actor="true" if event.has_unconfirmed_actor else "",
            title=event.title,
        )
        return (
            RunMetadata(sha=event.commit, ref=event.ref)
            | parse_ref_metadata(event.ref)
            | RunMetadata(repository=repository.full_name)
            | build_repository_facts(self.subscription.bound_names)
            | RunMetadata(default_branch=repository.default_branch, actor=event.actor)
            | optional.drop_empty().with_upstream_people(event.upstream_people)
        )

    async def _archive_commit(self, commit: str, ref: str, workflow: str, event: str = "") -> Cid:
        """Return the CID of a blob with the commit's files, and the history that the text `workflow` asks for."""
        blobs = self.starter.blobs
        key = (commit, ref, workflow)
        cached = self._archives.get((*key, event)) or self._archives.get((*key, ""))
        if cached is not None and blobs.touch(cached):
            return cached
        path, others = self.starter.staging_dir / f"{secrets.token_hex(8)}.tar", await self.read_files(commit)
        can_fetch = self.repository.mode == "added"
        try:
            served = await pack_commit(self.git, commit, ref, path, workflow, others.values(), can_fetch, event)
            blob = await trio.to_thread.run_sync(blobs.put_file, path)
        except BlobTooLarge as error:  # a failed run shows no hint
            problem = error.message.replace(str(path), f"commit {commit[:7]}, with the history that was asked for,")
            raise UserError(f"{problem}; lower `fetch-depth`, {error.hint}") from None
        finally:
            path.unlink(missing_ok=True)
        self._archives |= {(commit, ref, *use): blob for use in served}
        return blob


@contextmanager
def _contain_planning_errors(path: str) -> Generator[None]:
    """Like `contain_errors`, but a fault of this machine is retried instead of being reported for the commit."""
    try:
        with contain_errors():
            yield
    except InternalError as error:
        for inner in flatten_exceptions(error.__cause__ or error):
            if isinstance(inner, OSError) and inner.errno not in _PATH_ERRNOS:
                raise explain_os_error(inner) or TryLater(f"cannot plan {path}: {inner.strerror}") from error
        raise


def _decide(path: str, text: str, event: RepositoryEvent) -> tuple[str, bool]:
    """Return why an event neither starts a workflow nor reports it as invalid, and whether `on` lists the event."""
    triggers = _parse(path, text)
    if isinstance(triggers, UserError):
        is_new_fork_commit = event.is_fork and event.payload.get("action") in ("opened", "synchronize")
        return ("", True) if event.name == "push" or is_new_fork_commit else ("it is invalid", False)
    decision = decide(triggers, event.name, event.payload, event.changed)
    is_triggered = any(trigger.event == event.name for trigger in triggers)
    if not decision.starts and is_triggered:
        log.info("workflow filtered out", workflow=path, ref=event.ref, reason=decision.reason)
    return "" if decision.starts else decision.reason, is_triggered


@lru_cache(maxsize=PARSED_MAX)
def _parse(path: str, text: str) -> tuple[Trigger, ...] | UserError:
    """Return a workflow's triggers or its error. Most commits leave the workflows unchanged."""
    try:
        with _contain_planning_errors(path):
            return parse_triggers(path, text)
    except UserError as error:
        return error.with_traceback(None)
