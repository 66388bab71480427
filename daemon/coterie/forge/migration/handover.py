"""Hands workflows over from the forge's Actions to the coterie, and back.

Each event is run by at most one of the two. One side stops, and the other starts only when every event that the first
may have run is recorded, or when every poller has stopped. An event in between is run by neither, and is reported.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

import trio

from coterie.cluster.repository_records import read_notes, update_notes
from coterie.forge.branch_rules import RequiredCheck
from coterie.forge.migration.bindings import bind_check
from coterie.forge.migration.catch_up import CatchUp
from coterie.forge.migration.state import MigrationState, build_binding_key
from coterie.forge.repositories.forge_queries import list_pull_requests
from coterie.forge.repositories.pushes import Refs, read_refs
from coterie.forge.repositories.repository_sync import RepositorySync
from coterie.forge.repositories.workflow_modes import (
    ACKNOWLEDGED,
    acknowledge_modes,
    compute_digest,
    read_modes,
    write_modes,
)
from coterie.forge.responses import ApiError, is_denied
from coterie.forge.sync.added_poller import read_pollers
from coterie.peer.peer import Peer
from coterie_protocols.errors import TryLater, UserError
from coterie_protocols.scheduling.repositories import build_topic

ACKNOWLEDGE_S_MAX: Final = 30.0
_AGAIN: Final = "run the same command again"


@dataclass(frozen=True, slots=True)
class Handover:
    """The handover of the workflow `files`. Its steps can be repeated after a failure, and may raise UserError."""

    sync: RepositorySync
    state: MigrationState
    files: Sequence[str]

    @property
    def _peer(self) -> Peer:
        return self.sync.starter.peer

    # -- moving -----------------------------------------------------------------------------------------------------

    def describe_move(self) -> list[str]:
        """Return what `move` changes on the forge."""
        checks = [f"let any source provide the check {item.name!r} on {item.branch}" for item in self.list_bound()]
        return [*checks, *(f"disable {file}" for file in self.files if self.state.forge_states.get(file) == "active")]

    async def move(self) -> list[str]:
        """Move the workflows, and return notes for the user."""
        state, actions = self.state, self.state.actions
        if state.forge_states.default == "unknown" and state.repository.host_type != "forgejo":
            raise UserError(
                "the forge did not show which workflows it runs, so they could run on both sides",
                f"use Gitea 1.24 or later, or a token that can write to Actions, and {_AGAIN}",
            )
        await actions.require_status_access()
        earlier = self._describe_earlier_attempt()
        previous = {file: f"{state.get_mode(file)} {state.forge_states.get(file)}" for file in self.files}
        previous |= {build_binding_key(check): str(check.app_id) for check in self._list_provided()}
        recorded = state.read_undo_notes()
        await update_notes(self._peer, state.undo_topic, previous | recorded)
        for index, check in enumerate(self.list_bound()):
            try:
                await bind_check(actions.api, actions.full_name, check, 0)
            except ApiError as error:
                if is_denied(error) and not index:  # nothing has changed, so there is nothing to undo
                    await update_notes(self._peer, state.undo_topic, dict.fromkeys(previous.keys() - recorded, ""))
                raise
        before = await self._fetch_refs()
        for file in self.files:
            if state.forge_states.get(file) == "active":
                await actions.set_enabled(file, is_enabled=False)
        after = await self._record_events()
        await write_modes(self._peer, state.repository.id, dict.fromkeys(self.files, "moved"))
        await self.sync.sync(state.workflows.subscription)  # it registers the schedules
        return [
            *earlier,
            *_describe_gap(before, after),
            *await CatchUp(state.workflows, actions, after, self.files).start_moved_runs(),
        ]

    def _list_provided(self) -> list[RequiredCheck]:
        return [check for check in self.state.rules or () if set(self.state.find_providers(check)) & set(self.files)]

    def list_bound(self) -> list[RequiredCheck]:
        return [check for check in self._list_provided() if check.app_id]

    def _describe_earlier_attempt(self) -> list[str]:
        files = ", ".join(file for file in self.state.list_interrupted() if file in self.files)
        note = f"{files} may have run nowhere since the earlier attempt; check the pushes and pull requests since then"
        return [note] if files else []

    async def _fetch_refs(self) -> Refs:
        return await read_refs(await self.state.workflows.subscription.fetch(()))

    async def _record_events(self) -> Refs:
        """Record every event up to now under the current modes, and return the refs."""
        await trio.sleep(self.sync.lag_s)  # until then, a replica of the forge may not show the last one
        result = await self.sync.sync(self.state.workflows.subscription, is_leader=False)
        if result.problem or not result.is_complete:
            cause = result.problem or "the repository keeps changing"
            raise TryLater(f"the workflows run nowhere at the moment, because a poll failed: {cause}", _AGAIN)
        return result.refs

    # -- undoing ----------------------------------------------------------------------------------------------------

    def describe_undo(self) -> list[str]:
        """Return what `undo` changes on the forge."""
        checks = [
            f"let only its former App provide the check {item.name!r} on {item.branch}" for item in self._list_unbound()
        ]
        return [*(f"enable {file}" for file in self.files if self._get_previous(file)[1] == "active"), *checks]

    async def undo(self) -> list[str]:
        """Return the workflows to the forge, and return notes for the user."""
        state, before, notes = self.state, await self._fetch_refs(), self._describe_earlier_attempt()
        await self.sync.sync(state.workflows.subscription, is_leader=False)
        previous = {file: self._get_previous(file) for file in self.files}
        # A workflow that ran on both sides before the move does not do so again.
        modes = {file: "run" if item == ("run", "disabled") else "off" for file, item in previous.items()}
        await write_modes(self._peer, state.repository.id, modes)
        await self.sync.sync(state.workflows.subscription)  # it ends the schedules
        await self._wait_for_pollers()
        for file, (_, forge_state) in previous.items():
            if forge_state == "active" and file in state.assessments:
                await state.actions.set_enabled(file, is_enabled=True)
            await update_notes(self._peer, state.undo_topic, {file: ""})
        for file, (mode, forge_state) in previous.items():
            notes += [f"enable {file} on the forge's Actions page"] if forge_state == "unknown" else []
            notes += [f"{file} no longer runs on both sides"] if (mode, forge_state) == ("run", "active") else []
        for check in self._list_returned():
            if not self._is_unbound(check):
                await update_notes(self._peer, state.undo_topic, {build_binding_key(check): ""})
        return [*notes, *_describe_gap(before, await self._fetch_refs()), *await self._restore_bindings()]

    def _get_previous(self, file: str) -> tuple[str, str]:
        """Return a workflow's mode and its state on the forge before the move, or empty strings if it has not moved."""
        mode, _, forge_state = self.state.read_undo_notes().get(file, "").partition(" ")
        return mode, forge_state

    async def _wait_for_pollers(self) -> None:
        peer, repository = self._peer, self.state.repository
        await acknowledge_modes(peer, repository.id)

        def list_waiting() -> list[str]:
            digest = compute_digest(read_modes(peer, repository.id))
            digests = read_notes(peer, build_topic(repository.id, ACKNOWLEDGED))
            members = (member for member in read_pollers(peer, repository) if digests.get(member, "") != digest)
            return sorted(map(peer.replica.members.get_name, members))

        with peer.changes.watch() as changes, trio.move_on_after(ACKNOWLEDGE_S_MAX):
            while list_waiting():
                await changes.wait()
        if waiting := list_waiting():
            raise TryLater(
                f"the workflows run nowhere at the moment, because {', '.join(waiting)} may still start them",
                f"start or remove that machine, and {_AGAIN}",
            )

    def _get_former_app(self, check: RequiredCheck) -> int:
        return int(self.state.read_undo_notes()[build_binding_key(check)])

    def _list_unbound(self) -> list[RequiredCheck]:
        return list(filter(self._is_unbound, self._list_returned()))

    def _is_unbound(self, check: RequiredCheck) -> bool:
        return self._get_former_app(check) not in (0, check.app_id)

    def _list_returned(self) -> list[RequiredCheck]:
        """Return the checks that have moved, and that no other moved workflow provides."""
        state, notes = self.state, self.state.read_undo_notes()
        return [
            check
            for check in state.rules or ()
            if build_binding_key(check) in notes
            and all(file in self.files or state.get_mode(file) != "moved" for file in state.find_providers(check))
        ]

    async def _restore_bindings(self) -> list[str]:
        """Bind the checks again, unless that would block a pull request that has only the coterie's results."""
        actions, notes = self.state.actions, list[str]()
        for check in self._list_unbound():
            providers, blocked = self.state.find_providers(check), list[str]()
            for item in await list_pull_requests(actions.api, actions.full_name) or ():
                is_affected = item["state"] == "open" and item["base"]["ref"] == check.branch
                if is_affected and not any(
                    run.file in providers for run in await actions.list_runs(item["head"]["sha"]) or ()
                ):
                    blocked.append(f"#{item['number']}")
            if blocked:
                notes.append(
                    f"any source can still provide the check {check.name!r}, because the forge has not run it for "
                    f"{', '.join(blocked)}; after their next push or merge, {_AGAIN}"
                )
                continue
            await bind_check(actions.api, actions.full_name, check, self._get_former_app(check))
            await update_notes(self._peer, self.state.undo_topic, {build_binding_key(check): ""})
        return notes


def _describe_gap(before: Refs, after: Refs) -> list[str]:
    pushed = (ref for ref in after if before.get(ref) != after[ref])
    return [f"{ref} was pushed during the handover, so neither side may have run it; check its runs" for ref in pushed]
