"""Starts workflows for what already exists when their mode changes: open pull requests and the default branch."""

from collections.abc import Collection
from dataclasses import dataclass, replace
from math import inf
from typing import Final

from coterie.cluster.triggers.automatic_runs import place_at_commit
from coterie.cluster.workflow_modes import get_file_name
from coterie.forge.events.activities import Activity
from coterie.forge.events.events import RepositoryEvent, build_push_events
from coterie.forge.events.payloads import complete_event
from coterie.forge.events.pull_request_events import PullRequestEvents, is_from_fork
from coterie.forge.events.pushers import PusherFinder
from coterie.forge.events.pushes import BRANCH, Refs, read_push
from coterie.forge.repositories.commit_workflows import CommitWorkflows
from coterie.forge.repositories.cursors import PULL_PREFIX
from coterie.forge.repositories.forge_actions import ForgeActions
from coterie.forge.repositories.forge_queries import Document, list_pull_requests
from coterie_protocols.errors import TryLater

SHADOWED_PULL_REQUESTS_MAX: Final = 5


@dataclass(frozen=True, slots=True)
class CatchUp:
    """The runs of the workflow `files`. Each starts at most once. The methods may raise UserError."""

    workflows: CommitWorkflows
    actions: ForgeActions
    refs: Refs
    files: Collection[str]

    async def start_shadow_runs(self) -> None:
        """Run the last commit of the default branch and the newest pull requests, to have something to compare."""
        if not self.files:  # the repository may be empty
            return
        git, ref = self.workflows.git, self.workflows.subscription.default_ref
        parent = await git.query_line("rev-parse", "--verify", "-q", f"{self.refs[ref]}^")
        push = await read_push(git, ref, {ref: parent} if parent else {}, self.refs)
        pushers = PusherFinder(self.actions.api, self.actions.full_name, {})
        actor = await pushers.find(ref, push.before, push.after, seen_at=-inf)  # an old push is not worth a wait
        for event in await build_push_events(git, push, is_new=False, default_branch=ref.removeprefix(BRANCH)):
            await self._start(replace(event, subject=f"{event.subject}/shadow", actor=actor), self.files)
        own = [pull_request for pull_request in await self._list_open() if not is_from_fork(pull_request)]
        for pull_request in own[:SHADOWED_PULL_REQUESTS_MAX]:
            for event in await self._build_events(pull_request, "shadow"):
                await self._start(event, self.files)

    async def start_moved_runs(self) -> list[str]:
        """Run the open pull requests, and return what happened to each.

        A workflow that either side has already started or queued for a pull request's head keeps that result. Another
        run could repeat a deployment, and would block a pull request that is ready to be merged.
        """
        notes: list[str] = []
        for pull_request in await self._list_open():
            number, head = int(pull_request["number"]), str(pull_request["head"]["sha"])
            runs, name = await self.actions.list_runs(head), f"#{number}"
            if self.workflows.subscription.cursors.take_snapshot().values.get(f"{PULL_PREFIX}{number}/head") != head:
                continue  # the poller starts its runs
            if runs is None:
                notes.append(f"the forge did not list its runs of pull request {name}; to run it here, push to it")
                continue
            started = {run.file for run in runs if run.event.startswith("pull_request")}
            if kept := sorted(started.intersection(self.files)):
                notes.append(f"pull request {name} keeps the forge's results of {', '.join(kept)} until its next push")
            missing = set(self.files) - started - self._find_started_here(number, head)
            for event in await self._build_events(pull_request, "moved") if missing else ():
                if not event.is_fork:
                    files = await self._start(event, missing, head)
                    notes += [f"started {file} for pull request {name}" for file in files]
                elif missing.intersection(map(get_file_name, await self.workflows.select(event))):
                    notes.append(f"pull request {name} is from a fork; to request its approval, close and reopen it")
        return notes

    def _find_started_here(self, number: int, head: str) -> set[str]:
        node, files = self.workflows.starter.node, set[str]()
        for run in node.runs.all:
            origin = run.origin
            if origin and origin.trigger_key and head in origin.trigger_key.key and not run.invalidation:
                provenance = node.coterie.repositories.get_provenance(run)
                subject = (provenance.repository_id, provenance.pull_request) if provenance else None
                if subject == (self.workflows.repository.id, number) and not origin.is_trial:
                    files.add(get_file_name(origin.file[1]))
        return files

    async def _list_open(self) -> list[Document]:
        pull_requests = await list_pull_requests(self.actions.api, self.actions.full_name)
        if pull_requests is None:
            if await self.workflows.subscription.offers_pull_requests():
                raise TryLater("the forge did not list the open pull requests", "run the same command again")
            return []
        return [item for item in pull_requests if item["state"] == "open" and BRANCH + item["base"]["ref"] in self.refs]

    async def _build_events(self, pull_request: Document, cause: str) -> list[RepositoryEvent]:
        builder = PullRequestEvents(self.workflows, self.actions.api, self.refs)
        events, _ = await builder.build(pull_request, [Activity("opened", cause)])
        return [event for event in events if event.name == "pull_request"]

    async def _start(self, event: RepositoryEvent, files: Collection[str], head: str = "") -> list[str]:
        """With the `head` of its pull request, a run cannot deploy after that of a push that happens meanwhile."""
        starter, subject = self.workflows.starter, f"{PULL_PREFIX}{event.pull_request}"
        paths = [path for path in await self.workflows.select(event) if get_file_name(path) in files]
        event = await complete_event(self.workflows.subscription, self.workflows.git, event) if paths else event
        for path in paths:
            op = await self.workflows.build_reported_run(path, event)
            if head:
                op = place_at_commit(starter.node, op, subject, head, f"{subject}/head")
            await starter.automatic.submit(op)
        return list(map(get_file_name, paths))
