"""The forge's own Actions for one repository: the states of its workflows, and their runs."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from math import inf
from typing import Any, Final, Literal, NamedTuple
from urllib.parse import quote

from coterie.cluster.workflow_modes import get_file_name
from coterie.forge.client.api import GitHubApi
from coterie.forge.client.responses import ApiError, ApiResponse, is_denied
from coterie.source.git.changes import NULL_SHA

ForgeState = Literal["active", "disabled", "unknown"]
NEWEST_RUNS_MAX: Final = 50
_GITEA_PULL_REQUEST_EVENTS: Final = frozenset(
    f"pull_request_{name}" for name in ("sync", "assign", "label", "milestone", "review_request")
)
"""Gitea lists a run under the name of its webhook, although these all trigger `pull_request`."""


class ForgeRun(NamedTuple):
    """A run on the forge. `result` is its conclusion, or its status until it has one.

    `branch` may also be a tag. The times are Unix times, or infinity if the run has not got that far.
    `idle_since_s` is when it ended, or began to wait for a runner or an approval.
    """

    file: str
    event: str
    branch: str
    result: str
    started_s: float
    ended_s: float
    idle_since_s: float

    @property
    def seconds(self) -> float | None:
        return None if inf in (self.started_s, self.ended_s) else self.ended_s - self.started_s


@dataclass(frozen=True, slots=True)
class WorkflowStates:
    """The workflows that the forge lists, by file name. All others have the state `default`.

    If Actions `is_turned_off` for the repository, GitHub still lists its workflows as active.
    """

    listed: Mapping[str, ForgeState]
    default: ForgeState
    is_turned_off: bool = False

    def get(self, file: str) -> ForgeState:
        """Return the state of a workflow's own switch."""
        return self.listed.get(file, self.default)

    def get_effective(self, file: str) -> ForgeState:
        return "disabled" if self.is_turned_off else self.get(file)


@dataclass(frozen=True, slots=True)
class ForgeActions:
    """A client for the Actions of the repository `full_name`. Its methods may raise ApiError."""

    api: GitHubApi
    full_name: str

    @property
    def _base(self) -> str:
        return f"/repos/{self.full_name}/actions"

    async def fetch_states(self) -> WorkflowStates:
        if await self._is_turned_off_on_gitea():
            return WorkflowStates({}, "disabled")
        if (listed := await self.list_workflows()) is None:
            return WorkflowStates({}, "unknown")
        return WorkflowStates(listed, "active", await self._is_turned_off_on_github())

    async def is_turned_off(self) -> bool:
        """Return whether the repository runs no workflows at all. Both forges may still list them as active."""
        return await self._is_turned_off_on_gitea() or await self._is_turned_off_on_github()

    async def _is_turned_off_on_gitea(self) -> bool:
        return (await self.api.get(f"/repos/{self.full_name}")).json_object().get("has_actions") is False

    async def _is_turned_off_on_github(self) -> bool:
        settings = await self._fetch_optional("permissions") if self.api.host.dialect.has_actions_settings else None
        return settings is not None and settings.json_object().get("enabled") is False

    async def list_workflows(self) -> dict[str, ForgeState] | None:
        """Return the state of each workflow by file name, or None if the forge does not list them."""

        def read(workflow: Mapping[str, Any]) -> tuple[str, ForgeState]:
            return get_file_name(workflow["path"]), "active" if workflow["state"] == "active" else "disabled"

        path = f"{self._base}/workflows"
        try:
            if self.api.host.dialect.paginates_workflows:
                return dict(await self.api.list_all(path, read, "workflows"))
            with (await self.api.get(path)).read() as document:
                return dict(map(read, document["workflows"] or ()))
        except ApiError as error:  # Forgejo has no such route, and GitHub denies it to some tokens
            if not is_denied(error):
                raise
            return None

    async def fetch_last_number(self, file: str) -> int | None:
        """Return a workflow's highest `run_number`, or None if it is not shown. Gitea counts all workflows together."""
        if (response := await self._fetch_newest_runs(file, 1)) is None:
            return None
        with response.read() as page:
            return max((int(run["run_number"]) for run in page["workflow_runs"] or ()), default=0)

    async def list_newest_runs(self, files: Sequence[str]) -> list[ForgeRun]:
        """Return the newest runs of some workflows, as far as the forge shows them."""
        runs: list[ForgeRun] = []
        for file in files if self.api.host.dialect.lists_runs_by_workflow else files[:1]:
            if (response := await self._fetch_newest_runs(file, NEWEST_RUNS_MAX)) is not None:
                with response.read() as page:
                    runs += map(_read_run, page["workflow_runs"] or ())
        return [run for run in runs if run.file in files]

    async def _fetch_newest_runs(self, file: str, count: int) -> ApiResponse | None:
        """Fetch a page of a workflow's runs. Gitea lists those of all workflows instead."""
        if self.api.host.dialect.lists_runs_by_workflow:
            return await self._fetch_optional(f"workflows/{quote(file)}/runs", {"per_page": count})
        return await self._fetch_optional("runs", {"limit": count, "page": 1})

    async def _fetch_optional(self, path: str, params: Mapping[str, int] | None = None) -> ApiResponse | None:
        try:
            return await self.api.get(f"{self._base}/{path}", params)
        except ApiError as error:
            if not is_denied(error):
                raise
            return None

    async def set_enabled(self, file: str, *, is_enabled: bool) -> bool:
        """Return False if the forge does not know the workflow. GitHub can fail to register a committed one."""
        try:
            await self.api.send("PUT", f"{self._base}/workflows/{quote(file)}/{'enable' if is_enabled else 'disable'}")
        except ApiError as error:
            listed = await self.list_workflows() if error.status == 404 else None
            if listed is None or file in listed:
                raise
            return False
        return True

    async def reset_schedules(self) -> None:
        """Make Gitea compute the next time of every schedule from now on, as it does after a push.

        It does so whenever a repository is unarchived, even one that is not archived.
        """
        await self.api.send("PATCH", f"/repos/{self.full_name}", {"archived": False})

    async def require_status_access(self) -> None:
        """Write an invalid status, because the forge checks the token's permissions first, and shows them nowhere."""
        try:
            await self.api.send("POST", f"/repos/{self.full_name}/statuses/{NULL_SHA}", {})
        except ApiError as error:
            if is_denied(error) and (error.status == 403 or self.api.host.dialect.hides_status_denials):
                message = f"the token cannot write commit statuses, so no check would arrive: {error.message}"
                raise ApiError(message, "give it that permission, or pass another with --with-token") from None
            if error.status not in (404, 422, 500):  # Gitea's answer for an unknown commit is 500
                raise

    async def list_runs(self, commit: str) -> list[ForgeRun] | None:
        """Return the runs of a commit, newest first, or None if the forge does not list them."""
        try:
            return await self.api.list_all(f"{self._base}/runs", _read_run, "workflow_runs", {"head_sha": commit})
        except ApiError as error:
            if not is_denied(error):
                raise
            return None


def _read_run(run: Mapping[str, Any]) -> ForgeRun:
    path, _, ref = run["path"].partition("@")
    end = run.get("completed_at") or run.get("updated_at")
    return ForgeRun(
        file=get_file_name(path),
        event="pull_request" if run["event"] in _GITEA_PULL_REQUEST_EVENTS else str(run["event"]),
        branch=str(run.get("head_branch") or ref.split("/", 2)[-1]),
        result=str(run.get("conclusion") or run["status"]),
        started_s=_parse_time(run.get("run_started_at") or run.get("started_at")),
        ended_s=_parse_time(end) if run["status"] == "completed" else inf,
        idle_since_s=inf if run["status"] == "in_progress" else _parse_time(end),
    )


def _parse_time(text: str | None) -> float:
    time = datetime.fromisoformat(text) if text else None
    return time.timestamp() if time and time.year > 1970 else inf  # Gitea's time for "never"
