"""Adds and removes repositories."""

import os
import shlex
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace

import trio

from coterie.cluster.repository_records import read_notes, update_notes
from coterie.cluster.secrets.repository_owners import confirm_owner
from coterie.cluster.secrets.shared_service import SharedValueService
from coterie.cluster.triggers.views import AddOptions
from coterie.cluster.workflow_modes import (
    ACKNOWLEDGED,
    MODES,
    OTHERS,
    UNDO,
    get_file_name,
    read_modes,
    write_modes,
)
from coterie.forge.events.pushes import read_refs
from coterie.forge.repositories.commit_files import read_workflow_files
from coterie.forge.repositories.cursors import ALL_REFS, SharedCursors, mark_applied
from coterie.forge.repositories.environment_rules import RuleImporter
from coterie.forge.repositories.forge_actions import ForgeActions
from coterie.forge.repositories.git import GitRepository
from coterie.forge.repositories.repository_sync import RepositorySync
from coterie.forge.repositories.subscription import Subscription
from coterie.forge.repositories.watcher import RepositoryWatcher
from coterie.forge.sync.added_poller import POLLERS, READY, REPORTERS, AddedPoller
from coterie.forge.sync.listing import WARNINGS
from coterie.forge.sync.locations import Location, locate, normalize_location
from coterie.forge.sync.patterns import Pattern, find_pattern, override_options, record_origin
from coterie.forge.sync.poller import build_cursors
from coterie.forge.sync.shared_repositories import SharedEntry
from coterie.forge.sync.sharing import Sharing, plan_sharing
from coterie.source.git.repository_names import normalize_repository_name
from coterie_protocols.dialects import DIALECTS
from coterie_protocols.errors import NotAllowed, NotFound, TryLater, UserError, suggest_names
from coterie_protocols.scheduling.authority.environment_holds import HELD, HOLDS, UNREAD
from coterie_protocols.scheduling.repositories import CURSORS, Repository, build_topic
from coterie_protocols.scheduling.repository_patterns import matches_pattern
from coterie_protocols.workflow.secrets.secret_validation import BadValue
from coterie_protocols.workflow.syntax.tags import read_tags_untrusted


@dataclass(slots=True)
class RepositoryCommands:
    """The commands, which run one at a time. `on_access` is called when a token, perhaps a new one, has worked."""

    poller: AddedPoller
    watcher: RepositoryWatcher
    values: SharedValueService
    on_access: Callable[[Repository], None] = lambda _: None
    _lock: trio.Lock = field(default_factory=trio.Lock)

    async def add(
        self,
        text: str,
        name: str,
        token: str,
        options: AddOptions = AddOptions(),  # noqa: B008 - immutable
        *,
        initial_modes: Mapping[str, str] | None = None,
        imports_rules: bool = True,
        is_shared: bool = False,
        confirms_owner: bool = False,
        notes: list[str] | None = None,
        check_automatic: Callable[[Repository], None] | None = None,
    ) -> Repository:
        """Record a repository and give this machine access to it. Existing commits trigger nothing.

        If `options` name workflows, only those run from now on, besides any that were migrated. `initial_modes`
        apply only if the repository has not been added yet. Without either, a new one leaves out the workflows that are
        disabled on the forge. Its environments are held until their rules are imported, here or by the caller. With
        `is_shared`, the servers get access too. `notes` receives a description of all this. A new repository has the
        credential and the options of its pattern by default. If no person chose it, `check_automatic` may refuse it.
        Raise UserError on failure.
        """
        notes = [] if notes is None else notes
        added, sync = self.poller.added, self.poller.sync
        node = added.node
        self._require_poller_roles("add")
        node.members.require_no_hold()
        if is_shared:
            added.shared.values.require_admin("share a repository")
        if confirms_owner:
            added.shared.values.require_admin("confirm a repository's new owner")
            if discovered := self._find_discovered(text):  # adding it would also run its untagged workflows
                await confirm_owner(node, discovered)
                return discovered
        added.shared.refresh()
        known = [
            Location(record, entry)
            for record in node.coterie.repositories
            if (entry := added.get_given_entry(record.id)) and entry.host_type in DIALECTS
        ]
        siblings = [item for item in known if is_shared and isinstance(item.entry, SharedEntry) and item.entry.token]
        pattern, offer = self._find_pattern(text)
        if offer is not None and all(item.repository.name != offer.repository.name for item in known):
            text, known = offer.repository.name, [offer, *known]
        location = await locate(text, name, token, node.me, added.clients, known, siblings)
        async with self._lock:
            recorded, stored = node.coterie.repositories.get(location.entry.id), added.entries.get(location.entry.id)
            entry, sharing = replace(location.entry, token=token or (stored.token if stored else "")), None
            is_new = recorded is None or recorded.mode != "added"
            if check_automatic is not None:
                check_automatic(location.repository)
            if is_new and pattern and offer and matches_pattern(pattern.name, location.repository.name):
                options = override_options(pattern.options, options)
                if pattern.is_migration and not options.workflows:
                    initial_modes = {OTHERS: "off"}
                if not token:
                    entry = replace(offer.entry, id=entry.id, host_id=entry.host_id)
            if isinstance(entry, SharedEntry):
                if (share := added.shared.shares.get(pattern.id if pattern else "")) is None:
                    raise TryLater("its pattern has just been removed", "repeat the command")
                app = added.shared.app if share.app else None
                sharing = Sharing(entry, app, (), ("shared with the servers, like its pattern",))
            elif is_shared:
                chosen = replace(location, entry=entry if entry.token else location.entry)
                sharing = await plan_sharing(added, chosen)
                entry = sharing.entry
            elif not entry.token:
                entry = added.shared.entries.get(entry.id, entry)
            repository = _merge(location.repository, recorded, options, keeps_name=not name)
            repository = self._choose_comment_commands(repository, recorded, options.comment_commands)
            if repository.state:
                raise UserError(f"{repository.name} is archived", "unarchive it first")
            replaced = self._find_replaced(repository)
            added.record_statuses({repository.id: None})
            if not isinstance(entry, SharedEntry):  # a copy on disk would outlast a rotation, and this machine's role
                await trio.to_thread.run_sync(added.entries.put, entry)
            try:
                subscription = await added.subscribe(repository, entry)
                git = await subscription.fetch(())
                files, optional = options.workflows, pattern.options.workflows if pattern else ()
                modes = await _select_workflows(subscription, git, files, optional) if files else {}
                if is_new and not files and not initial_modes:
                    modes = await _leave_out_disabled(subscription, git, recorded, notes)
                if initial_modes and recorded is not None and recorded.mode == "discovered":
                    await _require_untagged(subscription, git)
            except UserError:
                if stored is None:
                    await trio.to_thread.run_sync(added.entries.remove, entry.id)
                raise
            for other in replaced:
                await self._remove(other, is_local=False)
            if sharing is not None:
                await added.shared.share(entry, sharing.app, sharing.others, repository.name)
                await trio.to_thread.run_sync(added.entries.remove, entry.id)
                notes += sharing.notes
            api = subscription.api
            has_environments = api is not None and api.host.dialect.has_actions_settings
            if is_new and has_environments:  # rules need the record, and with that, any poller can start a run
                holds = build_topic(repository.id, HOLDS)
                await update_notes(node, holds, dict.fromkeys(read_notes(node, holds), "") | {UNREAD: HELD})
            await record_origin(node, repository.id, is_automatic=check_automatic is not None)
            await write_modes(added.node, repository.id, (initial_modes if is_new else None) or modes)
            if recorded is not None and recorded.mode == "discovered":  # continue where discovery stopped
                cursors = build_cursors(added.node, recorded.name).read()
                await subscription.cursors.update(
                    {key: text for key, text in cursors.items() if key not in mark_applied(ALL_REFS)}
                )
            elif recorded is None:  # a member that had the record but no cursors would take pushes for existing commits
                unrecorded = replace(subscription, is_removed=lambda: False)
                await RepositorySync(sync.starter, sync.lag_s).sync(unrecorded, is_leader=False)
            current = await sync.track_renames(subscription).identify_owner()
            await sync.record(current, sets_options=True)
            if api is not None and has_environments and imports_rules:
                await RuleImporter(api, current, self.values, notes).import_or_explain()
            if confirms_owner:
                await confirm_owner(node, current)
            await self.poller.publish(repository, READY)
            state = await sync.sync(subscription, is_leader=self.poller.is_leader(repository))
            self.poller.poll_now(repository)  # a rate limit of the previous token no longer applies
            self.on_access(repository)
            return state.subscription.repository

    def _find_discovered(self, text: str) -> Repository | None:
        name = normalize_location(text)
        records = self.poller.added.node.coterie.repositories
        return next((record for record in records if record.mode == "discovered" and record.name == name), None)

    def _find_pattern(self, text: str) -> tuple[Pattern | None, Location | None]:
        """Return a repository's pattern, and its name with the pattern's credential if this admin has that."""
        added, name = self.poller.added, normalize_location(text)
        pattern = find_pattern(added.shared.patterns.values(), name)
        entry = (added.shared.entries.get(pattern.id) or added.entries.get(pattern.id)) if pattern else None
        if pattern is None or entry is None or not added.node.local.may("admin"):
            return pattern, None
        full_name = f"{pattern.owner}/{name.rpartition('/')[2]}"
        return pattern, Location(replace(pattern.as_repository(), name=name, full_name=full_name), entry)

    def _choose_comment_commands(self, new: Repository, recorded: Repository | None, choice: bool | None) -> Repository:
        if choice and new.host_type not in DIALECTS:
            raise UserError(f"{new.name} has no pull requests to comment on", "omit --comment-commands")
        value = recorded.comment_commands if recorded else ""
        if choice is not None and not (choice and value.isdecimal()):
            value = str(self.poller.added.node.now().wall_ms) if choice else "off"
        return replace(new, comment_commands=value)

    async def enable_comment_commands(self, repository_id: str) -> bool:
        """Enable them unless a user has made a choice, and return whether that was so. Raise UserError on failure."""
        recorded = self.poller.sync.replica.coterie.repositories.get(repository_id)
        if recorded is None or recorded.comment_commands:
            return False
        await self.poller.sync.record(self._choose_comment_commands(recorded, recorded, True), sets_options=True)
        return True

    def _find_replaced(self, repository: Repository) -> list[Repository]:
        """Return the watch of the same directory, and a deleted namesake. Raise UserError if the name is taken."""
        replaced: list[Repository] = []
        entries = self.watcher.entries
        for other in self.poller.added.node.coterie.repositories:
            directory = entries[other.id].directory if other.id in entries else ""
            if directory and repository.member and normalize_repository_name(directory) == repository.url:
                replaced.append(other)
            elif other.id != repository.id and other.name == repository.name:
                if repository.member:
                    raise UserError(
                        f"another repository is named {other.name}",
                        "if this is a clone of it, push to it instead; otherwise choose a name with --name OWNER/NAME",
                    )
                replaced.append(other)
        return replaced

    async def remove(self, repository: Repository, *, is_local: bool) -> None:
        """Remove a repository from the coterie, or only this machine's access. Raise UserError on failure."""
        async with self._lock:
            await self._remove(repository, is_local=is_local)

    async def _remove(self, repository: Repository, *, is_local: bool) -> None:
        added = self.poller.added
        if (watched := self.watcher.entries.get(repository.id)) is not None:
            await self.watcher.unwatch(watched.directory)
            return
        members = added.node.members
        if repository.mode == "watched" and repository.member in members:
            raise UserError(f"another machine watches {repository.name}", "run `coterie repository unwatch` there")
        self._require_poller_roles("remove")
        if not is_local and not repository.state and "moved" in read_modes(added.node, repository.id).values():
            raise UserError(
                f"workflows of {repository.name} are disabled on the forge, so they would run nowhere",
                f"give them back first: coterie repository migrate {repository.name} --undo; "
                "if it was just deleted on the forge, try again in a few minutes",
            )
        added.shared.refresh()
        if not is_local and repository.id in added.shared.shares:
            added.shared.values.require_admin("remove a shared repository")
            await added.shared.withdraw(repository.id)
        await trio.to_thread.run_sync(added.entries.remove, repository.id)
        if not is_local:
            await self.poller.sync.remove(repository, (POLLERS, REPORTERS, MODES, ACKNOWLEDGED, UNDO, WARNINGS))
            await SharedCursors(added.node, build_topic(repository.id, CURSORS)).reset()
        elif added.find_entry(repository) is None:
            await self.poller.publish(repository, "")
        elif repository.id in added.shared.entries:
            hint = "it has no token of its own for it now; to end all access, omit --local"
            raise UserError(f"this machine keeps its access to {repository.name}, which is shared", hint)
        else:
            raise UserError(f"this machine's policy allows {repository.name}", "remove it from `allow` in `policy`")

    def _require_poller_roles(self, action: str) -> None:
        node = self.poller.added.node
        if not node.coterie.repositories.is_poller(node.me):
            raise NotAllowed(
                f"this machine may not {action} repositories: that takes the role submit, and work or admin",
                "run the command on another machine",
            )

    def find(self, text: str, repositories: Sequence[Repository]) -> Repository:
        """Return the repository with this ID, name, URL or path, or the only one whose name ends like this."""
        try:
            name = normalize_repository_name(text)
        except BadValue:
            name = text.strip().lower()
        directories = {id_: os.path.realpath(entry.directory) for id_, entry in self.watcher.entries.items()}
        exact = [
            item for item in repositories if name in (item.id, item.name.lower(), item.url, directories.get(item.id))
        ]
        matches = exact or [item for item in repositories if item.name.lower().endswith(f"/{name}")]
        if len(matches) > 1:
            choices = ", ".join(f"{item.id} ({item.name})" for item in matches)
            raise NotFound(f"{len(matches)} repositories match {name!r}", f"use an ID: {choices}")
        if not matches:
            raise NotFound(f"no repository matches {name!r}", "see: coterie repository list")
        return matches[0]


async def _read_default_workflows(subscription: Subscription, git: GitRepository) -> dict[str, str]:
    """Return the text of the default branch's workflows, by file name."""
    head = (await read_refs(git)).get(subscription.default_ref)
    texts = await read_workflow_files(git, head, subscription.workflow_dirs) if head else {}
    return {get_file_name(path): text for path, text in texts.items()}


async def _list_tagged(subscription: Subscription, git: GitRepository) -> list[str]:
    """Return the workflows that discovery runs."""
    texts = await _read_default_workflows(subscription, git)
    return [name for name, text in texts.items() if read_tags_untrusted(text).route != "github"]


async def _require_untagged(subscription: Subscription, git: GitRepository) -> None:
    """Raise UserError if discovery runs workflows. Adding would stop them, or give them more events and a token."""
    repository = subscription.repository
    if tagged := await _list_tagged(subscription, git):
        options = [word for name in tagged for word in ("-w", name)]
        command = shlex.join(
            ("coterie", "repository", "add", f"{repository.server_url}/{repository.full_name}", *options)
        )
        raise UserError(
            f"discovery runs {', '.join(tagged)} of {repository.name}, but only an added repository can be migrated",
            f"add it first, which runs them for all branches and pull requests: {command}",
        )


async def _leave_out_disabled(
    subscription: Subscription, git: GitRepository, recorded: Repository | None, notes: list[str]
) -> dict[str, str]:
    """Return the modes of the workflows that are disabled on the forge.

    Only a workflow's own switch counts. Whoever has turned off all of Actions wants the coterie to take its place.
    """
    if subscription.api is None or subscription.default_ref not in await read_refs(git):
        return {}  # Gitea answers with a server error if the repository is empty
    states = await ForgeActions(subscription.api, subscription.repository.full_name).list_workflows()
    if states is None and subscription.api.host.dialect.has_actions_settings:
        notes.append("the token cannot read which workflows are disabled on the forge, so all run; choose some with -w")
    disabled = sorted(file for file, state in (states or {}).items() if state == "disabled")
    if disabled and recorded is not None and recorded.mode == "discovered":  # those that already run here continue
        tagged = await _list_tagged(subscription, git)
        disabled = [file for file in disabled if file not in tagged]
    if disabled:
        notes.append(
            f"left out, because they are disabled on the forge: {', '.join(disabled)}; to run them, repeat the command "
            "with -w for each workflow that should run, or with -w '*'"
        )
    return dict.fromkeys(disabled, "off")


async def _select_workflows(
    subscription: Subscription, git: GitRepository, files: Sequence[str], optional: Sequence[str]
) -> dict[str, str]:
    """Return the changes to the modes after which only `files` run, or all workflows if they include OTHERS.

    The `optional` files need not exist.
    """
    existing, names = list(await _read_default_workflows(subscription, git)), set(map(get_file_name, files))
    for name in sorted(names.difference(existing, [OTHERS], map(get_file_name, optional))):
        raise NotFound(f"the default branch has no workflow {name}", suggest_names(name, existing))
    modes = subscription.read_modes()
    changes = {name: "" for name, mode in modes.items() if mode not in ("moved", "shadow")}
    if OTHERS in names:
        return changes
    return changes | {OTHERS: "off"} | {name: "run" for name in names if modes.get(name) != "moved"}


def _merge(new: Repository, recorded: Repository | None, options: AddOptions, *, keeps_name: bool) -> Repository:
    """Return the record to save. Adding a repository again keeps the options that are not given."""
    if options.share_workflows and new.host_type not in DIALECTS:
        raise UserError(f"{new.name} is not on a forge, so it has no owner to share with", "omit --share-workflows")
    if recorded is not None and keeps_name and new.member:
        new = replace(new, name=recorded.name, full_name=recorded.full_name)
    old = recorded or new
    return replace(
        new,
        pull_request_target={None: old.pull_request_target, True: "true", False: ""}[options.pull_request_target],
        reuse_results={None: old.reuse_results, True: "true", False: ""}[options.reuse_results],
        shared_with={None: old.shared_with, True: new.hosted_owner, False: ""}[options.share_workflows],
        default_permissions=options.default_permissions or old.default_permissions,
    )
