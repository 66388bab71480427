"""The forge's own Actions for one repository: the states of its workflows, and their runs."""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Literal, NamedTuple
from urllib.parse import quote

from coterie.forge.api import GitHubApi
from coterie.forge.repositories.workflow_modes import get_file_name
from coterie.forge.responses import ApiError, is_denied
from coterie.source.git.changes import NULL_SHA

ForgeState = Literal["active", "disabled", "unknown"]


class ForgeRun(NamedTuple):
    """A run on the forge. `result` is its conclusion, or its status until it has one.

    It `is_valid` if it has run or still will.
    """

    file: str
    event: str
    result: str
    is_valid: bool
    seconds: float | None


@dataclass(frozen=True, slots=True)
class WorkflowStates:
    """The workflows that the forge lists, by file name. All others have the state `default`."""

    listed: Mapping[str, ForgeState]
    default: ForgeState

    def get(self, file: str) -> ForgeState:
        return self.listed.get(file, self.default)


@dataclass(frozen=True, slots=True)
class ForgeActions:
    """A client for the Actions of the repository `full_name`. Its methods may raise ApiError."""

    api: GitHubApi
    full_name: str

    @property
    def _base(self) -> str:
        return f"/repos/{self.full_name}/actions"

    async def fetch_states(self) -> WorkflowStates:
        def read(workflow: Mapping[str, Any]) -> tuple[str, ForgeState]:
            return get_file_name(workflow["path"]), "active" if workflow["state"] == "active" else "disabled"

        if (await self.api.get(f"/repos/{self.full_name}")).json_object().get("has_actions") is False:
            return WorkflowStates({}, "disabled")
        try:
            return WorkflowStates(dict(await self.api.list_all(f"{self._base}/workflows", read, "workflows")), "active")
        except ApiError as error:  # Forgejo has no such route, and GitHub denies it to some tokens
            if not is_denied(error):
                raise
            return WorkflowStates({}, "unknown")

    async def set_enabled(self, file: str, *, is_enabled: bool) -> None:
        await self.api.send("PUT", f"{self._base}/workflows/{quote(file)}/{'enable' if is_enabled else 'disable'}")

    async def require_status_access(self) -> None:
        """Write an invalid status, because the forge checks the token's permissions first, and shows them nowhere."""
        try:
            await self.api.send("POST", f"/repos/{self.full_name}/statuses/{NULL_SHA}", {})
        except ApiError as error:
            if is_denied(error) and (error.status == 403 or self.api.host.kind == "github"):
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
    start, end = run.get("run_started_at") or run.get("started_at"), run.get("completed_at") or run.get("updated_at")
    has_ended = run["status"] == "completed"
    seconds = None
    if has_ended and start and end and datetime.fromisoformat(start).year > 1970:  # Gitea's time for "never"
        seconds = (datetime.fromisoformat(end) - datetime.fromisoformat(start)).total_seconds()
    result = str(run.get("conclusion") or run["status"])
    is_valid = result not in ("cancelled", "action_required")  # disabling a workflow does not stop a queued run
    return ForgeRun(get_file_name(run["path"].partition("@")[0]), str(run["event"]), result, is_valid, seconds)
