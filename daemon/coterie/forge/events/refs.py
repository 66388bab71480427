"""Turns changes to branches and tags into `push`, `create`, `delete` and `merge_group` runs."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from typing import Final

from coterie.forge.events.events import RepositoryEvent, build_delete_event, build_push_events
from coterie.forge.events.job_pushes import JobPushes
from coterie.forge.events.merges import has_ancestor
from coterie.forge.events.pushers import FORGE_ACTIONS_USERS, PusherFinder, Pushers, RefUpdate
from coterie.forge.events.pushes import TAG, iter_changed_refs, read_commit, read_push
from coterie.forge.events.reasons import PUSHED_BY_JOB
from coterie.forge.repositories.commit_workflows import CommitWorkflows
from coterie.forge.repositories.cursors import RefChanges
from coterie.forge.repositories.progress import Progress
from coterie.forge.repositories.recorder import ChangeRecorder
from coterie.source.git.changes import NULL_SHA
from coterie_protocols.workflow.events.trigger_filters import get_string_at

REWINDS_MAX: Final = 5
"""How often the pushes of this coterie's jobs and of the forge's jobs may alternate on top of a person's push."""


@dataclass(frozen=True, slots=True)
class RefSync:
    """The refs of one repository, during one poll. Only a forge has a `finder`.

    `prepare_head` is called with a new head of the default branch, before its runs are submitted.
    """

    workflows: CommitWorkflows
    recorder: ChangeRecorder
    job_pushes: JobPushes
    finder: PusherFinder | None
    progress: Progress
    prepare_head: Callable[[str], Awaitable[None]]

    async def run(self, changes: RefChanges, pushers: Pushers) -> None:
        """Record every change, starting with the default branch."""
        subscription, recorder = self.workflows.subscription, self.recorder
        states = {key: {key: value} if value else {} for key, value in changes.cursors.items()}
        refs = filter(subscription.allows, iter_changed_refs(changes.before, changes.after))
        pushed = {ref: states[ref] for ref in sorted(refs, key=lambda ref: ref != subscription.default_ref)}
        for subject, state in states.items():
            if subject not in pushed and recorder.may_record(subject, state):
                await recorder.record(subject, state)
        for ref in recorder.prioritize(pushed):
            reported = pushers.get(RefUpdate(ref, changes.after.get(ref, NULL_SHA)))
            is_reported = reported is not None and reported.before == changes.before.get(ref, NULL_SHA)
            if recorder.may_record(ref, pushed[ref], is_reported=is_reported):
                if ref == subscription.default_ref and ref in changes.after:
                    with self.progress.isolate():
                        await self.prepare_head(changes.after[ref])
                with self.progress.isolate():
                    runs = await self.workflows.build_runs(await self._build_events(ref, changes))
                    if await recorder.record(ref, pushed[ref], runs):
                        self.workflows.reasons.finish(ref, pushed[ref])

    async def _build_events(self, ref: str, changes: RefChanges) -> list[RepositoryEvent]:
        """Return those events of a created, moved or deleted ref that start workflows. Raise UserError on failure."""
        before, current = [await self._peel(ref, refs.get(ref, NULL_SHA)) for refs in (changes.before, changes.after)]
        after = current
        for _ in range(REWINDS_MAX):
            rewound = self.job_pushes.rewind(ref, before, after)
            if rewound != after:
                self._decline_job_push(ref, after)
            if rewound not in (before, after) and not await self._is_visible_push(rewound, current):
                return []
            after = rewound
            events = await self._build_events_until(ref, changes, after) if after != before else []
            if self.finder is None or not any(event.actor in FORGE_ACTIONS_USERS for event in events):
                return events
            self._decline_job_push(ref, after)
            after = await self.finder.rewind_forge_jobs(ref, before, after)
        return []

    def _decline_job_push(self, ref: str, commit: str) -> None:
        if commit.strip("0"):
            self.workflows.reasons.decline_all(ref, commit, PUSHED_BY_JOB)

    async def _peel(self, ref: str, id_: str) -> str:
        """Return the commit behind a tag of a tag, as the relay records it. Git before 2.45 lists the inner tag."""
        if not ref.startswith(TAG) or id_ == NULL_SHA:
            return id_
        return await self.workflows.git.query_line("rev-parse", "--verify", "-q", f"{id_}^{{commit}}") or id_

    async def _is_visible_push(self, commit: str, current: str) -> bool:
        """Return whether the forge confirms a person's push of `commit`, which so far only a job's record implies.

        The mirror also has the commits of forks, so it is not enough that the commit exists.
        """
        if not commit.strip("0"):
            return True
        return current != NULL_SHA and await has_ancestor(self.workflows.git, current, commit)

    async def _build_events_until(self, ref: str, changes: RefChanges, after: str) -> list[RepositoryEvent]:
        subscription, git = self.workflows.subscription, self.workflows.git
        before = changes.before.get(ref, NULL_SHA)
        is_deleted, head = not after.strip("0"), changes.after.get(subscription.default_ref, "")
        if after == before or (is_deleted and (before == NULL_SHA or not head)):
            return []
        if is_deleted:
            events = [build_delete_event(ref, before, subscription.default_ref, head)]
        else:
            push = await read_push(git, ref, changes.before, {ref: after})
            default_branch = subscription.repository.default_branch
            events = await build_push_events(git, push, is_new=before == NULL_SHA, default_branch=default_branch)
        selected: list[RepositoryEvent] = []
        for event in events:
            if not await self.workflows.select(event):
                continue
            if self.finder is None:  # only a forge knows who pushed
                author = get_string_at(await read_commit(git, event.commit), "author", "name")
                selected.append(replace(event, actor=author))
            else:
                seen_at = self.recorder.get_detection_time(ref)
                pusher = await self.finder.find_account(ref, before, NULL_SHA if is_deleted else after, seen_at)
                selected.append(event.caused_by(pusher))
        return selected
