"""Hands workflows over from the forge's Actions to the coterie, and back.

Each event is run by at most one of the two. One side stops, and the other starts only when every event that the first
may have run is recorded, or when every poller has stopped. An event in between is run by neither, and is reported.
Until a restored poller reaches another machine, it selects workflows as it did when its backup was made.
"""

from collections.abc import AsyncGenerator, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from typing import Final

import trio

from coterie.cluster.repository_records import read_notes, update_notes
from coterie.cluster.views import RUN_CHARS_SHOWN
from coterie.cluster.workflow_modes import (
    ACKNOWLEDGED,
    OTHERS,
    UNFINISHED_PREFIX,
    acknowledge_modes,
    compute_digest,
    read_modes,
    write_modes,
)
from coterie.features.migration.bindings import bind_check
from coterie.features.migration.catch_up import CatchUp
from coterie.features.migration.state import MACHINE_KEY, WRITE_DEFAULT_KEY, MigrationState, build_binding_key
from coterie.features.migration.unfinished_runs import cancel_waiting_runs
from coterie.forge.branch_rules import RequiredCheck
from coterie.forge.client.responses import ApiError, is_denied, is_temporary
from coterie.forge.client.write_budget import REQUIRED_WRITES
from coterie.forge.events.events import RepositoryEvent
from coterie.forge.events.pushes import Refs, read_refs
from coterie.forge.repositories.forge_queries import list_pull_requests
from coterie.forge.repositories.repository_sync import RepositorySync
from coterie.forge.sync.added_poller import read_pollers
from coterie.node.interface import Node
from coterie_protocols.clock.ops import RunId
from coterie_protocols.errors import TryLater, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.repositories import RUN_NUMBERS, build_topic

ACKNOWLEDGE_S_MAX: Final = 30.0
_AGAIN: Final = "run the same command again"


@dataclass(frozen=True, slots=True)
class Handover:
    """The handover of the workflow `files`. Its steps can be repeated after a failure, and may raise UserError.

    A move also stops the `staying` workflows here, which have run on both sides. With `grants_write`, it gives write
    access to jobs without `permissions`. An undo cancels the `waiting` runs, which are mapped to their files.
    """

    sync: RepositorySync
    state: MigrationState
    files: Sequence[str]
    staying: Sequence[str] = ()
    grants_write: bool = False
    waiting: Mapping[RunId, str] = field(default_factory=dict[RunId, str])

    @property
    def _node(self) -> Node:
        return self.sync.starter.node

    # -- moving -----------------------------------------------------------------------------------------------------

    def describe_move(self) -> list[str]:
        """Return what `move` changes."""
        return [
            *(f"let any source provide the check {item.name!r} on {item.branch}" for item in self.list_bound()),
            *(f"disable {file} on the forge" for file in self._list_active()),
            *(f"stop running {file} here, because it stays on the forge" for file in self.staying),
            *(["let jobs without `permissions` write, as they do on the forge"] if self.grants_write else []),
        ]

    async def move(self) -> list[str]:
        """Move the workflows, and return notes for the user."""
        state, actions = self.state, self.state.actions
        if not self.files:
            if self.staying:
                await self._switch_modes()
            return []
        if state.forge_states.default == "unknown" and state.dialect.has_workflow_states:
            raise UserError(
                "the forge did not show which workflows it runs, so they could run on both sides",
                f"use Gitea 1.24 or later, or a token that can write to Actions, and {_AGAIN}",
            )
        self._require_pollers_online("move", dict.fromkeys(self.files, "moved"))
        self._require_write_budget()
        await actions.require_status_access()
        await self._poll("the move has not begun")  # it could not finish either
        earlier = self._describe_earlier_attempt()
        previous = {file: f"{state.get_mode(file)} {state.forge_states.get(file)}" for file in self.files}
        previous |= {build_binding_key(check): str(check.app_id) for check in self._list_provided()}
        recorded = state.read_undo_notes()
        await update_notes(self._node, state.undo_topic, previous | recorded | {MACHINE_KEY: self._node.me})
        for index, check in enumerate(self.list_bound()):
            async with self._forget_if_denied(() if index else previous.keys() - recorded):
                await bind_check(actions.api, actions.full_name, check, 0)
        # Once such a workflow is disabled, a poller would take the events that the forge has run for its own.
        returned = [file for file in self._list_active() if state.get_mode(file) == "moved"]
        await write_modes(self._node, state.repository.id, dict.fromkeys(returned, "off"))
        before = await self._fetch_refs()
        for index, file in enumerate(self._list_active()):
            async with self._forget_if_denied(() if index or self.list_bound() else previous.keys() - recorded):
                await actions.set_enabled(file, is_enabled=False)
        numbering, recorded_refs = await self._record_history()
        unfinished = [UNFINISHED_PREFIX + file for file in self.files]
        await update_notes(self._node, state.undo_topic, dict.fromkeys(unfinished, "yes"))
        await self._switch_modes()
        # A poller with the old modes records events without their runs, and no other poller would repeat those.
        await self._wait_for_pollers("the move has not finished", risk="skip the events of its workflows")
        after = await self._fetch_refs()
        started = await CatchUp(state.workflows, actions, recorded_refs, self.files).start_moved_runs()
        await update_notes(self._node, state.undo_topic, dict.fromkeys(unfinished, ""))
        return [*earlier, *numbering, *_describe_gap(before, after), *started]

    def _require_write_budget(self) -> None:
        """An interrupted move is exempt, because its workflows may run nowhere until it has finished."""
        api = self.state.actions.api
        if not api.host.dialect.has_rate_limits or self.state.list_interrupted():
            return
        writes = 1 + len(self._list_active()) + len(self.list_bound())
        spare = api.limits.write_budget.count_left(trio.current_time()) - REQUIRED_WRITES
        if writes > spare:
            raise TryLater(
                f"the move has not begun, because it takes {writes} writes to the forge, and only {max(spare, 0)} of "
                "this hour's are not reserved for required checks",
                f"{_AGAIN} in an hour, or move fewer workflows with -w",
            )

    @asynccontextmanager
    async def _forget_if_denied(self, keys: Iterable[str]) -> AsyncGenerator[None]:
        """Remove undo notes if the forge refuses a request. If that was the first change, there is nothing to undo."""
        try:
            yield
        except ApiError as error:
            if is_denied(error):
                await update_notes(self._node, self.state.undo_topic, dict.fromkeys(keys, ""))
            raise

    def _list_active(self) -> list[str]:
        return [file for file in self.files if self.state.forge_states.get(file) == "active"]

    async def _switch_modes(self) -> None:
        state, modes = self.state, dict[str, str]()
        if state.get_mode(OTHERS) == "run" and state.forge_states.get_effective(OTHERS) == "active":
            # The forge enables every new or renamed workflow, so from now on those stay there.
            modes = {file: "run" for file in state.assessments if state.get_mode(file) == "run"} | {OTHERS: "off"}
        modes |= dict.fromkeys(self.staying, "off") | dict.fromkeys(self.files, "moved")
        if self.grants_write:
            await update_notes(self._node, state.undo_topic, {WRITE_DEFAULT_KEY: "yes"})
            await self._set_default_permissions("write")
        await write_modes(self._node, state.repository.id, modes)
        await self.sync.sync(state.workflows.subscription)  # it registers and ends the schedules

    async def _set_default_permissions(self, level: str) -> None:
        record = self.sync.replica.coterie.repositories.get(self.state.repository.id)
        if record is not None:
            await self.sync.record(replace(record, default_permissions=level), sets_options=True)

    async def _continue_numbering(self) -> list[str]:
        """Make `github.run_number` continue after the forge's last one, because versions are often derived from it."""
        state, workflows, unknown = self.state, self.state.workflows, list[str]()
        topic, ref = build_topic(state.repository.id, RUN_NUMBERS), workflows.subscription.default_ref
        event = RepositoryEvent("push", "", ref, state.refs[ref], "", {})
        for file in self.files:
            if (last := await state.actions.fetch_last_number(file)) is None:
                unknown.append(file)
                continue
            request = workflows.build_request(
                state.assessments[file].path, await workflows.read_files(event.commit), event
            )
            if (missing := last + 1 - workflows.get_next_number(request)) > 0:
                offset = read_notes(self._node, topic).get(file, "")
                await update_notes(self._node, topic, {file: str(missing + (int(offset) if offset.isdecimal() else 0))})
        note = (
            f"the forge did not list its runs of {', '.join(unknown)}, so `github.run_number` does not continue there"
        )
        return [note] if unknown else []

    def _list_provided(self) -> list[RequiredCheck]:
        return [check for check in self.state.rules or () if set(self.state.find_providers(check)) & set(self.files)]

    def list_bound(self) -> list[RequiredCheck]:
        return [check for check in self._list_provided() if check.source == "actions"]

    def _describe_earlier_attempt(self) -> list[str]:
        files = ", ".join(file for file in self.state.list_interrupted() if file in self.files)
        note = f"{files} may have run nowhere since the earlier attempt; check the pushes and pull requests since then"
        return [note] if files else []

    async def _fetch_refs(self) -> Refs:
        return await read_refs(await self.state.workflows.subscription.fetch(()))

    async def _record_history(self) -> tuple[list[str], Refs]:
        """Record the run numbers, and every event up to now under the current modes. Return notes and the refs."""
        await trio.sleep(self.sync.lag_s)  # until then, a replica of the forge may not show the last event or run
        return await self._continue_numbering(), await self._poll("the move has not finished")

    async def _poll(self, consequence: str) -> Refs:
        result = await self.sync.sync(self.state.workflows.subscription, is_leader=False)
        if result.problem or not result.is_complete:
            cause = result.problem or "the repository keeps changing, or the forge hides its pull requests or releases"
            raise TryLater(f"{consequence}, because a poll failed: {cause}", _AGAIN)
        return result.refs

    # -- undoing ----------------------------------------------------------------------------------------------------

    def describe_undo(self) -> list[str]:
        """Return what `undo` changes."""
        checks = (f"restore the source of the check {item.name!r} on {item.branch}" for item in self._list_rebound())
        default = ["make the token of jobs without `permissions` read-only again"] if self._revokes_write() else []
        reset = ["reset the forge's schedules, which cancels its scheduled runs"] if self._list_overdue() else []
        cancels = sorted(
            f"cancel the run {run[:RUN_CHARS_SHOWN]} of {file}, which waits for approval"
            for run, file in self.waiting.items()
        )
        enables = (f"enable {file} on the forge" for file in self.list_to_enable())
        return [*reset, *cancels, *enables, *checks, *default]

    def list_leaving(self) -> list[str]:
        """Return the moved workflows that no longer run here after `undo`."""
        touched = self.state.list_touched()
        return [file for file in self.files if file in touched and self._get_undone_mode(file) == "off"]

    def _get_undone_mode(self, file: str) -> str:
        """A workflow that ran on both sides before the move does not do so again."""
        only_here = [("run", "disabled"), *([("run", "active")] if self.state.forge_states.is_turned_off else [])]
        return "run" if self._get_previous(file) in only_here else "off"

    def _list_overdue(self) -> list[str]:
        """Return the workflows that Gitea would start at once, because the next time of a disabled one stands still."""
        if not self.state.dialect.runs_overdue_schedules:
            return []
        return [file for file in self.list_to_enable() if self._has_schedule(file)]

    def _has_schedule(self, file: str) -> bool:
        assessment = self.state.assessments.get(file)
        return assessment is not None and any(trigger.schedules for trigger in assessment.triggers)

    async def _reset_schedules(self) -> None:
        if not (files := ", ".join(self._list_overdue())):
            return
        try:
            await self.state.actions.reset_schedules()
        except ApiError as error:
            if is_temporary(error):
                raise
            raise UserError(
                f"the forge would repeat the last scheduled run of {files}, and refuses to reset its schedules: "
                f"{error.message}",
                "pass the token of an administrator of the repository with --with-token; or push to "
                f"{self.state.repository.default_branch}, enable {files} on the forge's Actions page, and {_AGAIN}",
            ) from None

    def list_to_enable(self) -> list[str]:
        listed = self.state.forge_states.listed
        return [file for file in self.files if self._get_previous(file)[1] == "active" and listed.get(file) != "active"]

    def _revokes_write(self) -> bool:
        is_last = set(self.state.list_touched()) <= set(self.files)
        return is_last and WRITE_DEFAULT_KEY in self.state.read_undo_notes()

    async def undo(self) -> list[str]:
        """Return the workflows to the forge, and return notes for the user."""
        state, before, notes = self.state, await self._fetch_refs(), self._describe_earlier_attempt()
        previous = {file: self._get_previous(file) for file in self.files}
        modes = {file: self._get_undone_mode(file) for file in self.files}
        if "moved" in map(state.get_mode, self.files):
            self._require_pollers_online("undo", modes)
        await self._reset_schedules()  # if the forge refuses, the workflows must keep running here
        await self.sync.sync(state.workflows.subscription, is_leader=False)
        await update_notes(self._node, state.undo_topic, {MACHINE_KEY: self._node.me})
        await write_modes(self._node, state.repository.id, modes)
        await self.sync.sync(state.workflows.subscription)  # it ends the schedules
        if set(self.files) & set(state.list_touched()):  # the end of shadow runs starts nothing on the forge
            await self._wait_for_pollers("the workflows run nowhere at the moment", risk="still start them")
        await cancel_waiting_runs(self._node, self.waiting)  # an approval would deploy them after the forge's runs
        await self._reset_schedules()  # a scheduled time may have passed
        if self._revokes_write():
            await self._set_default_permissions("")
            await update_notes(self._node, state.undo_topic, {WRITE_DEFAULT_KEY: ""})
        for file in self.files:
            notes += await self._enable(file) if file in self.list_to_enable() else []
            await update_notes(self._node, state.undo_topic, {file: "", UNFINISHED_PREFIX + file: ""})
        for file, (mode, forge_state) in previous.items():
            if forge_state == "unknown":
                first = f"push to {state.repository.default_branch}, so that no scheduled run is repeated, and then "
                notes.append(f"{first if self._has_schedule(file) else ''}enable {file} on the forge's Actions page")
            notes += [f"{file} no longer runs here"] if (mode, modes[file]) == ("run", "off") else []
        for check in self._list_returned():
            if not self._is_rebound(check):
                await update_notes(self._node, state.undo_topic, {build_binding_key(check): ""})
        return [*notes, *_describe_gap(before, await self._fetch_refs()), *await self._restore_bindings()]

    async def _enable(self, file: str) -> list[str]:
        exists = file in self.state.assessments
        try:
            if await self.state.actions.set_enabled(file, is_enabled=True):
                return []
        except ApiError as error:
            if exists or not is_denied(error):
                raise
        if exists:
            return [f"the forge has not registered {file}; push a change to that file, so that it runs there"]
        return [f"{file} is not on the default branch, so it stays disabled; if it returns, enable it on the forge"]

    def _get_previous(self, file: str) -> tuple[str, str]:
        """Return a workflow's mode and its state on the forge before the move, or empty strings if it has not moved."""
        mode, _, forge_state = self.state.read_undo_notes().get(file, "").partition(" ")
        return mode, forge_state

    def _list_unaware_pollers(self, changes: Mapping[str, str]) -> list[PeerId]:
        """Return the members with access that have not acknowledged the modes, after applying `changes` to those."""
        node, repository = self._node, self.state.repository
        digest = compute_digest({**read_modes(node, repository.id), **changes})
        digests = read_notes(node, build_topic(repository.id, ACKNOWLEDGED))
        return [member for member in read_pollers(node, repository) if digests.get(member, "") != digest]

    def _require_pollers_online(self, step: str, changes: Mapping[str, str]) -> None:
        """Leave the workflows where they are if it is already known that the step could not finish."""
        members = self._node.members
        offline = [member for member in self._list_unaware_pollers(changes) if not members.is_online(member)]
        if offline:
            raise TryLater(
                f"the {step} has not begun, because a machine with access to the repository is offline: "
                + ", ".join(sorted(map(members.get_name, offline))),
                f"start or remove that machine, and {_AGAIN}",
            )

    async def _wait_for_pollers(self, problem: str, *, risk: str) -> None:
        """Raise TryLater if some have not acknowledged the modes. `risk` is what such a poller may do."""
        node, repository = self._node, self.state.repository
        await acknowledge_modes(node, repository.id)

        def list_waiting() -> list[str]:
            return sorted(map(node.members.get_name, self._list_unaware_pollers({})))

        with node.changes.watch() as changes, trio.move_on_after(ACKNOWLEDGE_S_MAX):
            while list_waiting():
                await changes.wait()
        if waiting := list_waiting():
            raise TryLater(
                f"{problem}, because {', '.join(waiting)} may {risk}", f"start or remove that machine, and {_AGAIN}"
            )

    def _get_former_app(self, check: RequiredCheck) -> int:
        """Return the App to which a check was bound, unless that is the coterie's own, which no longer provides it."""
        former = int(self.state.read_undo_notes()[build_binding_key(check)])
        return 0 if check.source == "own" and former == check.app_id else former

    def _list_rebound(self) -> list[RequiredCheck]:
        return list(filter(self._is_rebound, self._list_returned()))

    def _is_rebound(self, check: RequiredCheck) -> bool:
        return check.source == "own" or self._get_former_app(check) not in (0, check.app_id)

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
        for check in self._list_rebound():
            providers, blocked = self.state.find_providers(check), list[str]()
            for item in await list_pull_requests(actions.api, actions.full_name) or ():
                is_affected = item["state"] == "open" and item["base"]["ref"] in check.branches
                if is_affected and not any(
                    run.file in providers for run in await actions.list_runs(item["head"]["sha"]) or ()
                ):
                    blocked.append(f"#{item['number']}")
            if blocked and self._get_former_app(check):
                notes.append(
                    f"any source can still provide the check {check.name!r}, because the forge has not run it for "
                    f"{', '.join(blocked)}; after their next push or merge, {_AGAIN}"
                )
                continue
            await bind_check(actions.api, actions.full_name, check, self._get_former_app(check))
            await update_notes(self._node, self.state.undo_topic, {build_binding_key(check): ""})
        return notes


def _describe_gap(before: Refs, after: Refs) -> list[str]:
    pushed = (ref for ref in after if before.get(ref) != after[ref])
    return [f"{ref} was pushed during the handover, so neither side may have run it; check its runs" for ref in pushed]
