"""Turns changes to pull requests into `pull_request` and `pull_request_target` runs.

The cursor NEWEST_KEY is the highest number seen so far. Each open pull request has its state under `pull/NUMBER/`.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from math import inf
from typing import Final

from coterie.cluster.repository_records import OPENED_PULL
from coterie.cluster.runs.fork_requests import get_decision_to_act_on
from coterie.forge.client.api import GitHubApi
from coterie.forge.events.activities import (
    UNOPENED,
    Activity,
    State,
    compute_fingerprints,
    describe_pull_request,
    list_pull_request_activities,
)
from coterie.forge.events.events import RepositoryEvent
from coterie.forge.events.fork_approvals import find_request, request_approval
from coterie.forge.events.job_effects import is_closed_by_job, is_retargeted_by_job, is_reviewer_changed_by_job
from coterie.forge.events.job_pushes import JobPushes
from coterie.forge.events.merges import has_ancestor, has_commit, merge_pull_request
from coterie.forge.events.pull_request_events import PullRequestEvents, is_from_fork, is_merged, parse_commit_id
from coterie.forge.events.pull_request_memory import HeldPullRequest, PullRequestMemory
from coterie.forge.events.pushers import FORGE_ACTIONS_USERS, PusherFinder
from coterie.forge.events.pushes import BRANCH, Refs
from coterie.forge.events.reasons import PUSHED_BY_JOB
from coterie.forge.repositories.commit_workflows import CommitWorkflows
from coterie.forge.repositories.cursors import PULL_PREFIX
from coterie.forge.repositories.forge_queries import Document, fetch_pull_request, parse_time
from coterie.forge.repositories.progress import Progress
from coterie.forge.repositories.recorder import ChangeRecorder
from coterie.source.git.changes import NULL_SHA
from coterie_protocols.clock.people import UNKNOWN_USER
from coterie_protocols.results import PULL_REQUEST_CLOSED
from coterie_protocols.workflow.events.trigger_filters import get_string_at

NEWEST_KEY: Final = "pulls"
_CLOSED_FORK: Final = "from a fork is closed; to run the workflows for `closed` on"
_STATE_KEY: Final = re.compile(r"pull/(\d+)/(\w+)")


@dataclass(slots=True)
class PullRequestSync:
    """The pull requests of one repository, during one sync. `refs` are its branches and tags."""

    workflows: CommitWorkflows
    api: GitHubApi
    pushers: PusherFinder
    refs: Refs
    job_pushes: JobPushes
    progress: Progress
    recorder: ChangeRecorder
    memory: PullRequestMemory
    listed: dict[int, Document | None] = field(default_factory=dict[int, Document | None])
    """The pull requests that `run` has read."""

    async def run(self) -> None:
        """Handle every change since the cursors. Pull requests that exist at the first sync trigger nothing yet."""
        recorder, cursors, reasons = self.recorder, self.recorder.snapshot.values, self.workflows.reasons
        name, states = self.workflows.repository.full_name, _parse_states(cursors)
        failed_ms = inf if NEWEST_KEY in cursors else recorder.begin_first_read(NEWEST_KEY)
        newest = int(cursors[NEWEST_KEY]) if NEWEST_KEY in cursors else None
        answer = await self.memory.read(
            self.api, name, states, lambda item: newest is not None and int(item["number"]) > newest
        )
        if answer is None and await self.workflows.subscription.offers_pull_requests():
            recorder.note_missing_list("pull requests", has_refs=bool(self.refs))
        if answer is None and (self.refs or NEWEST_KEY in cursors):  # an empty repository has no pull requests
            return
        documents, omitted = answer or ({}, set(states))
        listed = self.listed = {**documents}
        for number in sorted(omitted):
            found = await fetch_pull_request(self.api, name, number)
            if found is not None or recorder.confirm_absence(f"{PULL_PREFIX}{number}"):
                listed[number] = found
        changes = dict[str, State]()
        # Gitea, for example, hides the list until it has processed a repository's first push.
        missed = {number for number, item in listed.items() if item and _is_open_since(item, failed_ms)}
        for number, pull_request in sorted(listed.items()):
            subject = f"{PULL_PREFIX}{number}"
            if (number in missed if newest is None else number > newest) and not recorder.is_known(subject):
                states[number] = dict(UNOPENED)
                await recorder.record(subject, _to_cursors(subject, UNOPENED))
            with self.progress.isolate():
                new = describe_pull_request(pull_request) if pull_request else {}
                if new == states.get(number, {}):
                    self.job_pushes.discard_edits(number)
                elif recorder.may_record(subject, _to_cursors(subject, new)):
                    changes[subject] = _to_cursors(subject, new)
        for subject in recorder.prioritize(changes):
            number = int(subject.removeprefix(PULL_PREFIX))
            old, pull_request = states.get(number, {}), listed[number]
            with self.progress.isolate():
                is_old = newest is None and number not in missed
                events = [] if is_old or pull_request is None else await self._handle(number, old, pull_request)
                if events is not None:
                    if await recorder.record(subject, changes[subject], await self.workflows.build_runs(events)):
                        reasons.finish(subject, changes[subject])
                    self.job_pushes.discard_edits(number)
                elif held := self.memory.held.get(number):
                    reasons.decline_all(subject, held.document["head"]["sha"], held.notice, is_held=True)
                    reasons.finish(subject, _to_cursors(subject, old))
        await recorder.record(NEWEST_KEY, {NEWEST_KEY: str(max((newest or 0, *listed)))})

    async def _handle(self, number: int, old: State, pull_request: Document) -> list[RepositoryEvent] | None:
        """Return the events of a pull request's activities, or None if they have to wait."""
        activities = list_pull_request_activities(old, pull_request)
        is_fork, head = is_from_fork(pull_request), parse_commit_id(pull_request["head"]["sha"])
        branch = BRANCH + str(pull_request["head"]["ref"])
        is_pushed = not is_fork and activities and activities[0].action == "synchronize"
        if is_pushed and self.job_pushes.rewind(branch, old["head"], head, include_handled=True) == old["head"]:
            activities.pop(0)
        if not is_fork and activities and activities[0].action == "opened":
            marker = OPENED_PULL + str(pull_request["head"]["ref"])
            if any(self.job_pushes.rewind(marker, NULL_SHA, at) != at for at in self.job_pushes.trace(branch, head)):
                return []
        if activities and not is_merged(pull_request):
            by_jobs = self.job_pushes.find_edits(number)
            activities = [item for item in activities if not compute_fingerprints(item, pull_request) <= by_jobs]
            activities = [item for item in activities if not is_retargeted_by_job(self.job_pushes, old, item)]
            if self.job_pushes.has_unrecorded_edit(number):  # it may have caused any activity except these
                activities = [item for item in activities if item.action in ("opened", "synchronize")]
        base_ref = BRANCH + str(pull_request["base"]["ref"])
        if activities and activities[0].action not in ("opened", "synchronize"):  # those are a person's by now
            bases = [self.refs[ref] for ref in {base_ref, self.workflows.subscription.default_ref} if ref in self.refs]
            activities = [
                item
                for item in activities
                if not await is_reviewer_changed_by_job(self.workflows.git, self.job_pushes, pull_request, item, bases)
            ]
        if not activities or not self.workflows.subscription.allows(base_ref):
            return []
        if base_ref not in self.refs:  # it may be newer than the fetch
            return [] if self.recorder.confirm_absence(f"base of {PULL_PREFIX}{number}") else None
        if await self._is_still_held(number, activities, self.refs[base_ref]):
            return None
        if is_merged(pull_request):  # a list of pull requests does not say who merged them
            name = self.workflows.repository.full_name
            pull_request = await fetch_pull_request(self.api, name, number) or pull_request
        builder = PullRequestEvents(self.workflows, self.api, self.refs)
        pull_request = await builder.restore_head(pull_request)
        head = parse_commit_id(pull_request["head"]["sha"])
        events, has_conflicts = await builder.build(pull_request, activities)
        if has_conflicts:
            notice = f"pull request #{number} does not run: it has merge conflicts"
            self._hold(number, HeldPullRequest(pull_request, activities, self.refs[base_ref], notice))
            return None
        if not is_fork or is_merged(pull_request):
            events = [event for event in events if await self.workflows.select(event)]
        elif pull_request["state"] != "open" or not self._is_waiting(number, head):  # not again at every poll
            events = [event for event in events if await self.workflows.may_start(event)]
        if events and pull_request["state"] != "open":
            git, commit = self.workflows.git, builder.get_merge_commit(pull_request)
            # A merge needs no approval only because its code is on the base branch.
            if is_merged(pull_request) and not await has_ancestor(git, self.refs[base_ref], commit):
                if not self.recorder.confirm_absence(f"merge of {PULL_PREFIX}{number}"):
                    return None
                events = []
            elif await is_closed_by_job(git, self.job_pushes, old, pull_request, commit):
                events = []
        if is_fork and events and not is_merged(pull_request):
            decision, request = await request_approval(self.workflows, self.recorder, events[0])
            if decision == "pending" and request is not None:
                what = "is from a fork; to run" if pull_request["state"] == "open" else _CLOSED_FORK
                notice = f"pull request #{number} {what} {head[:7]}: coterie approve {request.id}"
                self._hold(number, HeldPullRequest(pull_request, activities, "", notice, request.id))
            if decision == "rejected":
                self.workflows.reasons.decline_all(f"{PULL_PREFIX}{number}", head, "the fork's commit was not approved")
            if decision != "approved":
                return [] if decision == "rejected" else None
        elif is_fork and pull_request["state"] != "open":
            await self._withdraw_request(number, head)
        if any(event.payload["action"] in ("opened", "synchronize") for event in events):
            pusher = await self._find_pusher(pull_request, branch, old["head"], head)
            if pusher.get("login", UNKNOWN_USER) == UNKNOWN_USER:  # a fork may be private, and a log forgets
                pusher = await self.pushers.find_in_timeline(number, head)
            events = [_attribute(event, pusher) for event in events]
        pushes = [item for item in events if item.payload["action"] == "synchronize" and not is_fork]
        if by_forge := [item for item in pushes if item.actor in FORGE_ACTIONS_USERS]:
            self.workflows.reasons.decline_all(f"{PULL_PREFIX}{number}", head, PUSHED_BY_JOB)
        return [item for item in events if item not in by_forge]

    def _hold(self, number: int, held: HeldPullRequest) -> None:
        if held.request is not None:
            self.progress.approvals.add(held.request)
        if held.request is None or self._is_waiting(number, held.document["head"]["sha"]):
            self.progress.notices[f"pull/{number}"] = held.notice
        if held.document["state"] == "open":
            self.memory.held[number] = held

    async def _is_still_held(self, number: int, activities: Sequence[Activity], base: str) -> bool:
        """Return whether an unchanged pull request has to wait for the same reason, without asking the forge."""
        held, git = self.memory.held.pop(number, None), self.workflows.git
        if held is None or held.activities != activities:
            return False
        head = held.document["head"]["sha"]
        if held.request is not None:
            request = find_request(self.workflows, number, head)
            is_same = request is not None and request.id == held.request
            is_held = request and is_same and get_decision_to_act_on(request, self.workflows.starter.node) == "pending"
        else:
            is_held = held.base == base or (
                await has_commit(git, head) and await merge_pull_request(git, number, base, head) is None
            )
        if is_held:
            self._hold(number, held._replace(base=base))
        return bool(is_held)

    async def _find_pusher(self, pull_request: Document, branch: str, before: str, head: str) -> Document:
        """Return the account that pushed a pull request's head, or nothing if no repository has its branch."""
        if not is_from_fork(pull_request):  # a branch that the fetch did not see may never be in the log
            return await self.pushers.find_account(branch, before, head, inf if branch in self.refs else -inf)
        fork = get_string_at(pull_request, "head", "repo", "full_name")
        # A fork's push is older than its approval, so it is not worth a wait.
        return await PusherFinder(self.api, fork, {}).find_account(branch, before, head, -inf) if fork else {}

    def _is_waiting(self, number: int, head: str) -> bool:
        request = find_request(self.workflows, number, head)
        return request is not None and not self.workflows.starter.node.runs.has_ended(request)

    async def _withdraw_request(self, number: int, head: str) -> None:
        node, request = self.workflows.starter.node, find_request(self.workflows, number, head)
        is_waiting = self._is_waiting(number, head)
        if is_waiting and request and request.origin and node.local.may_change((request.origin.submitter,)):
            await node.cancel(request.id, PULL_REQUEST_CLOSED)


def _attribute(event: RepositoryEvent, pusher: Document) -> RepositoryEvent:
    """Apply the pusher of the head. `opened` runs the head that a poll finds, which anyone may have pushed since."""
    if event.payload["action"] == "opened":
        return replace(event, has_unconfirmed_actor=pusher.get("login") != event.actor)
    return event.caused_by(dict(pusher)) if event.payload["action"] == "synchronize" else event


def _to_cursors(subject: str, state: State) -> State:
    return {f"{subject}/{name}": value for name, value in state.items()}


def _parse_states(cursors: Mapping[str, str]) -> dict[int, dict[str, str]]:
    states: dict[int, dict[str, str]] = {}
    for key, value in cursors.items():
        if match := _STATE_KEY.fullmatch(key):
            states.setdefault(int(match[1]), {})[match[2]] = value
    return states


def _is_open_since(pull_request: Document, since_ms: float) -> bool:
    """Return whether a pull request is open and was created at or after a Unix time. Forges round down to seconds."""
    if since_ms == inf or pull_request["state"] != "open" or not pull_request.get("created_at"):
        return False
    return (parse_time(pull_request["created_at"]) + 1) * 1000 > since_ms
