"""Starts workflows for what already exists when their mode changes: open pull requests and the default branch."""

from collections.abc import Collection
from dataclasses import dataclass, replace
from typing import Final

from coterie.forge.migration.forge_actions import ForgeActions
from coterie.forge.repositories.activities import Activity
from coterie.forge.repositories.commit_workflows import CommitWorkflows
from coterie.forge.repositories.events import RepositoryEvent, build_push_events
from coterie.forge.repositories.forge_queries import Document, list_pull_requests
from coterie.forge.repositories.payloads import complete_event
from coterie.forge.repositories.pull_request_events import PullRequestEvents, is_from_fork
from coterie.forge.repositories.pushers import UNKNOWN_USER
from coterie.forge.repositories.pushes import BRANCH, Refs, read_push
from coterie.forge.repositories.workflow_modes import get_file_name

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
        git, ref = self.workflows.git, self.workflows.subscription.default_ref
        parent = await git.query_line("rev-parse", "--verify", "-q", f"{self.refs[ref]}^")
        push = await read_push(git, ref, {ref: parent} if parent else {}, self.refs)
        for event in await build_push_events(git, push, is_new=False, default_branch=ref.removeprefix(BRANCH)):
            await self._start(replace(event, subject=f"{event.subject}/shadow", actor=UNKNOWN_USER), self.files)
        own = [pull_request for pull_request in await self._list_open() if not is_from_fork(pull_request)]
        for pull_request in own[:SHADOWED_PULL_REQUESTS_MAX]:
            for event in await self._build_events(pull_request, "shadow"):
                await self._start(event, self.files)

    async def start_moved_runs(self) -> list[str]:
        """Run the open pull requests, and return what happened to each.

        A workflow that the forge has already started or queued for a pull request keeps that result. Another run could
        repeat a deployment, and would block a pull request that is ready to be merged.
        """
        notes: list[str] = []
        for pull_request in await self._list_open():
            runs, name = await self.actions.list_runs(pull_request["head"]["sha"]), f"#{pull_request['number']}"
            if runs is None:
                notes.append(f"the forge did not list its runs of pull request {name}; to run it here, push to it")
                continue
            started = {run.file for run in runs if run.is_valid and run.event.startswith("pull_request")}
            if kept := sorted(started.intersection(self.files)):
                notes.append(f"pull request {name} keeps the forge's results of {', '.join(kept)} until its next push")
            missing = set(self.files) - started
            for event in await self._build_events(pull_request, "moved") if missing else ():
                if not event.is_fork:
                    notes += [f"started {file} for pull request {name}" for file in await self._start(event, missing)]
                elif missing.intersection(map(get_file_name, await self.workflows.select(event))):
                    notes.append(f"pull request {name} is from a fork; to request its approval, close and reopen it")
        return notes

    async def _list_open(self) -> list[Document]:
        pull_requests = await list_pull_requests(self.actions.api, self.actions.full_name) or ()
        return [item for item in pull_requests if item["state"] == "open" and BRANCH + item["base"]["ref"] in self.refs]

    async def _build_events(self, pull_request: Document, cause: str) -> list[RepositoryEvent]:
        builder = PullRequestEvents(self.workflows, self.actions.api, self.refs)
        events, _ = await builder.build(pull_request, [Activity("opened", cause)])
        return [event for event in events if event.name == "pull_request"]

    async def _start(self, event: RepositoryEvent, files: Collection[str]) -> list[str]:
        paths = [path for path in await self.workflows.select(event) if get_file_name(path) in files]
        event = await complete_event(self.workflows.subscription, self.workflows.git, event) if paths else event
        for path in paths:
            await self.workflows.starter.automatic.submit(await self.workflows.build_reported_run(path, event))
        return list(map(get_file_name, paths))
