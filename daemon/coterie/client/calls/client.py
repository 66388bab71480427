"""The control socket client. It uses only the standard library, so that commands start quickly."""

# mypy: no-warn-return-any
# The return annotations assign a type to the JSON of each route.

import json
import os
from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, Literal
from urllib.parse import urlencode

from coterie.client.calls.client_executions import ExecutionCalls
from coterie.client.calls.client_tasks import TaskCalls
from coterie.client.calls.connection import (
    DaemonNotRunning,
    Document,
    RequestRejected,
    StreamEnded,
    add_query,
    iter_chunks,
    quote_segment,
)
from coterie.formats.documents import (
    AppKeyHoldersDocument,
    ArtifactsDocument,
    BlobDocument,
    ChecksDocument,
    ClockDocument,
    CopiesDocument,
    DashboardDocument,
    DeploymentsDocument,
    DiscoveryDocument,
    DiskDocument,
    DrainDocument,
    EnvironmentDocument,
    EnvironmentsDocument,
    FreedDocument,
    HeirDocument,
    HistoriesDocument,
    InviteDocument,
    KeptRunDocument,
    MembersDocument,
    MigrationDocument,
    NetworkDocument,
    NotificationsDocument,
    NotificationTestDocument,
    OidcDocument,
    OutcomesDocument,
    PendingDeploymentsDocument,
    RecoveryDocument,
    RegistrationDocument,
    RegistrationsDocument,
    RemovalDocument,
    ReplacementDocument,
    RepositoriesDocument,
    RepositoryDocument,
    RolesDocument,
    RunDocument,
    RunLinkDocument,
    RunRowDocument,
    RunRowsDocument,
    RunsDocument,
    RunStepsDocument,
    ServedJobsDocument,
    StatusDocument,
    TimingsDocument,
    TriesDocument,
    ValueDocument,
    ValuesDocument,
    VerifyDocument,
    VotersDocument,
)
from coterie.system.locations import list_client_sockets, may_exist

__all__ = ["Client", "DaemonNotRunning", "Document", "RequestRejected", "StreamEnded", "find_client"]

ValueKind = Literal["secret", "variable"]
VERIFY_TIMEOUT_S = 1800.0  # verifies every stored event
UPLOAD_TIMEOUT_S = 120.0
RERUN_TIMEOUT_S = 150.0  # the daemon searches other peers for the source tree for up to two minutes
ARTIFACT_TIMEOUT_S = 150.0  # the daemon searches other peers for up to two minutes
GIT_TIMEOUT_S = 300.0  # a newly watched repository is read in full
ROUND_TIMEOUT_S = 60.0  # a discovery round takes up to 30 s, and may wait for one in progress
BLOB_TIMEOUT_S = 150.0  # the daemon searches other peers for up to two minutes
NOTIFY_TIMEOUT_S = 60.0  # the daemon tries each target for up to 45 s
REMOVAL_TIMEOUT_S = 120.0  # the daemon scans old runs for secrets
DISK_TIMEOUT_S: Final = 600.0  # the daemon may scan a million files and delete some
SIZE_HEADER: Final = "coterie-blob-bytes"


class Client(ExecutionCalls, TaskCalls):
    """A client for one daemon. Any call may raise `DaemonNotRunning`, `RequestRejected` or another UserError."""

    def status(self) -> StatusDocument:
        """Return the daemon's status."""
        return self._call("GET", "/v1/status")

    def health(self) -> Document:
        """Return coterie.health/1. This succeeds as soon as the daemon is serving."""
        return self._call("GET", "/v1/health")

    def members(self) -> MembersDocument:
        """Return the members as seen by this peer."""
        return self._call("GET", "/v1/members")

    def network(self, *, recheck: bool = False) -> NetworkDocument:
        """Return the connectivity between this peer and the others. With `recheck`, repeat a failed test first."""
        return self._call("GET", "/v1/network?recheck=true" if recheck else "/v1/network")

    def served_jobs(self, since: str = "") -> ServedJobsDocument:
        """Return the jobs that ran on this machine since an RFC 3339 time."""
        return self._call("GET", f"/v1/policy/log?{urlencode({'since': since})}")

    def checks(self, *, recheck: bool = False) -> ChecksDocument:
        """Return the results of the daemon's health checks, with suggested fixes."""
        return self._call("GET", "/v1/checks?recheck=true" if recheck else "/v1/checks")

    def github(self) -> DiscoveryDocument:
        """Return which peers poll the repositories on forges, and the polling status."""
        return self._call("GET", "/v1/github")

    def give_app_key(self, member: str, *, withdraw: bool = False) -> AppKeyHoldersDocument:
        """Give this machine's GitHub App key to a member, or withdraw it, and return the members that have it."""
        return self.post("/v1/github/app-key", {"member": member, "withdraw": withdraw})

    def notifications(self) -> NotificationsDocument:
        """Return the notification targets and their status."""
        return self._call("GET", "/v1/notifications")

    def test_notifications(self) -> NotificationTestDocument:
        """Send a test message to each target and return the results."""
        return self.post("/v1/notifications/test", {}, timeout_s=NOTIFY_TIMEOUT_S)

    def clock(self) -> ClockDocument:
        """Return the clock's heads, frontier and digest."""
        return self._call("GET", "/v1/clock")

    def runs(self, limit: int) -> RunsDocument:
        """Return up to `limit` runs, newest first."""
        return self._call("GET", f"/v1/workflows?limit={limit}")

    def run_rows(self, limit: int, **filters: object) -> RunRowsDocument:
        """Return a page of run summaries, newest first. `filters` are the query parameters of the route."""
        return self._call("GET", add_query("/v1/runs", {"limit": limit, **filters}))

    def run_row(self, prefix: str) -> RunRowDocument:
        """Return the summary of a run."""
        return self._call("GET", f"/v1/runs/{quote_segment(prefix)}")

    def test_histories(self, prefix: str) -> HistoriesDocument:
        """Return the recent history of a run's failed and flaky tests."""
        return self.get(f"/v1/runs/{quote_segment(prefix)}/tests")

    def pending_deployments(self, prefix: str) -> PendingDeploymentsDocument:
        """Return the commits that the approvals of a run would deploy."""
        return self.get(f"/v1/runs/{quote_segment(prefix)}/pending-deployments")

    def deployments(self, repository: str) -> DeploymentsDocument:
        """Return the deployments of each environment, given a repository's full name."""
        return self.get("/v1/deployments", repository=repository)

    def timings(self, repository: str) -> TimingsDocument:
        """Return the trends of queue time and run time, given a repository's full name."""
        return self.get("/v1/timings", repository=repository)

    def run(self, prefix: str) -> RunDocument:
        """Return a run by its ID or a unique prefix."""
        return self._call("GET", f"/v1/workflows/{quote_segment(prefix)}")

    def run_steps(self, prefix: str, summaries: bool = False) -> RunStepsDocument:
        """Return the outcomes of a run's steps."""
        return self._call(
            "GET", f"/v1/workflows/{quote_segment(prefix)}/steps?summaries={'true' if summaries else 'false'}"
        )

    def wait_for_copy(self, prefix: str) -> CopiesDocument:
        """Wait up to a second for another member to store a run's plan and source tree, and return the progress."""
        return self._call("GET", f"/v1/workflows/{quote_segment(prefix)}/copies")

    def artifacts(self, prefix: str) -> ArtifactsDocument:
        """Return the artifacts of a run's jobs."""
        return self._call("GET", f"/v1/workflows/{quote_segment(prefix)}/artifacts")

    def artifact(self, prefix: str, name: str) -> Generator[bytes]:
        """Stream an artifact's zip file. The daemon may first fetch it from another peer."""
        return self._stream(
            f"/v1/workflows/{quote_segment(prefix)}/artifacts/{quote_segment(name)}", ARTIFACT_TIMEOUT_S
        )

    def upload(self, tar: Path) -> str:
        """Upload a source tree and return a single-use name to pass to `submit`."""
        with tar.open("rb") as body:
            headers = {"Content-Type": "application/x-tar", "Content-Length": str(tar.stat().st_size)}
            response = self._call("POST", "/v1/sources", body, headers, UPLOAD_TIMEOUT_S)
        return str(response["source"])

    def submit(self, request: Mapping[str, object]) -> RunDocument:
        """Submit a run. `request` has the fields of `SubmitRequest` in coterie.cluster.requests."""
        return self.post("/v1/workflows", request)

    def rerun(self, prefix: str, request: Mapping[str, object]) -> RunDocument:
        """Rerun a finished run as a new run. `request` is the body of the rerun route."""
        return self.post(f"/v1/workflows/{quote_segment(prefix)}/rerun", request, timeout_s=RERUN_TIMEOUT_S)

    def cancel(self, prefix: str, reason: str) -> RunDocument:
        """Request cancellation of a run."""
        return self.post(f"/v1/workflows/{quote_segment(prefix)}/cancel", {"reason": reason})

    def approve(self, prefix: str, job: str | None, reject: bool, comment: str) -> RunDocument:
        """Approve or reject jobs that are waiting for this peer's approval."""
        request = {"job": job, "reject": reject, "comment": comment}
        return self.post(f"/v1/workflows/{quote_segment(prefix)}/approval", request)

    def issue_run_link(self, run: str) -> RunLinkDocument:
        """Return the read-only link to a run. After a revocation, create a new one."""
        return self._call("PUT", f"/v1/run-links/{quote_segment(run)}")

    def issue_badge_link(self, repository: str, branch: str = "") -> RunLinkDocument:
        """Return the link to the status badge of a branch, by default the repository's default branch."""
        return self._call("GET", f"/v1/run-links/badge?{urlencode({'repository': repository, 'branch': branch})}")

    def revoke_run_links(self, run: str | None = None) -> RunLinkDocument:
        """Revoke the links to a run, or to all runs."""
        return self._call("DELETE", "/v1/run-links" if run is None else f"/v1/run-links/{quote_segment(run)}")

    def environments(self) -> EnvironmentsDocument:
        """Return the environments that have local or shared protection rules."""
        return self._call("GET", "/v1/environments")

    def set_environment(self, name: str, rules: Mapping[str, object]) -> EnvironmentDocument:
        """Replace an environment's rules. `rules` has the fields of `EnvironmentBody`."""
        headers = {"Content-Type": "application/json"}
        return self._call("PUT", f"/v1/environments/{quote_segment(name)}", json.dumps(rules).encode(), headers)

    def share_environment(self, name: str, repository: str) -> EnvironmentDocument:
        """Turn an environment's local rules into shared ones."""
        return self.post(f"/v1/environments/{quote_segment(name)}/share?{urlencode({'repository': repository})}", {})

    def remove_environment(self, name: str, repository: str, shared: bool | None = None) -> EnvironmentsDocument:
        """Remove an environment's rules and return the remaining environments."""
        query = urlencode({"repository": repository, **_encode_sharing(shared)})
        return self._call("DELETE", f"/v1/environments/{quote_segment(name)}?{query}")

    def invite(self, request: Mapping[str, object]) -> InviteDocument:
        """Create an invitation. `request` has the fields of `InviteBody` in coterie.api.bodies."""
        return self.post("/v1/invites", request)

    def remove_member(self, member: str, since: str, reason: str) -> RemovalDocument:
        """Remove a member, and invalidate its actions from the event or run `since` onward."""
        request = {"member": member, "since": since, "reason": reason}
        return self.post("/v1/members/remove", request, timeout_s=REMOVAL_TIMEOUT_S)

    def set_roles(self, member: str, roles: Sequence[str]) -> RolesDocument:
        """Replace a member's roles."""
        return self.post("/v1/members/roles", {"member": member, "roles": list(roles)})

    def replace_member(self, member: str, since: str = "", reason: str = "") -> ReplacementDocument:
        """Remove a member and create an invitation for its replacement."""
        return self.post("/v1/members/replace", {"member": member, "since": since, "reason": reason})

    def drain(self, member: str = "", *, on: bool = True, keep: bool = False) -> DrainDocument:
        """Start or stop draining a member. A draining member accepts no new work."""
        return self.post("/v1/members/drain", {"member": member, "on": on, "keep": keep})

    def get_drain_status(self, member: str = "") -> DrainDocument:
        """Return the work that a member is still running."""
        return self.get("/v1/members/drain", member=member)

    def make_recovery_key(self) -> RecoveryDocument:
        """Create a recovery key, an invitation for regaining admin access."""
        return self.post("/v1/members/recovery", {})

    def set_successor(self, member: str) -> HeirDocument:
        """Make `member` the next-ranking admin after this machine."""
        return self.post("/v1/members/heir", {"member": member})

    def list_voters(self) -> VotersDocument:
        """Return the members that make results final and grant protected jobs."""
        return self._call("GET", "/v1/members/voters")

    def set_voters(self, members: Sequence[str], force: bool = False) -> VotersDocument:
        """Choose the voters, or the default if `members` is empty. With `force`, no quorum is needed."""
        return self.post("/v1/members/voters", {"voters": list(members), "force": force})

    def describe_oidc(self) -> OidcDocument:
        """Return the issuer of OpenID Connect tokens, its public keys, and the documents that verifiers read."""
        return self._call("GET", "/v1/oidc")

    def export_oidc_keys(self) -> OidcDocument:
        """Like `describe_oidc`, but catch up with a quorum of the voters first. Use this to update verifiers."""
        return self._call("GET", "/v1/oidc/export")

    def enable_oidc(self, issuer: str = "") -> OidcDocument:
        """Make this machine a signer of OpenID Connect tokens. Without `issuer`, the coterie keeps its URL."""
        return self.post("/v1/oidc/enable", {"issuer": issuer})

    def rotate_oidc_key(self) -> OidcDocument:
        """Sign with this machine's next key, and publish another."""
        return self.post("/v1/oidc/rotate", {})

    def disable_oidc(self) -> OidcDocument:
        """Delete this machine's signing keys."""
        return self.post("/v1/oidc/disable", {})

    def leave(self, reason: str) -> Document:
        """Leave the coterie (coterie.leaving/1)."""
        return self.post("/v1/members/leave", {"reason": reason})

    def list_values(self, kind: ValueKind) -> ValuesDocument:
        """Return the secrets or variables, both local and shared."""
        return self._call("GET", f"/v1/{kind}s")

    def set_value(
        self, kind: ValueKind, name: str, environment: str, value: str, repository: str = "", shared: bool | None = None
    ) -> ValueDocument:
        """Set a secret or variable. An empty `environment` or `repository` matches all.

        By default, the value is shared if it already is, or if its repository was added.
        """
        scope = {"repository": repository} if repository else {}
        body = json.dumps({"environment": environment, "value": value, **scope, **_encode_sharing(shared)}).encode()
        return self._call("PUT", f"/v1/{kind}s/{quote_segment(name)}", body, {"Content-Type": "application/json"})

    def share_value(self, kind: ValueKind, name: str, environment: str, repository: str = "") -> ValueDocument:
        """Turn a local secret or variable into a shared one."""
        query = urlencode({"environment": environment, "repository": repository})
        return self.post(f"/v1/{kind}s/{quote_segment(name)}/share?{query}", {})

    def remove_value(
        self, kind: ValueKind, name: str, environment: str, repository: str = "", shared: bool | None = None
    ) -> ValuesDocument:
        """Remove a secret or variable and return the remaining ones."""
        query = urlencode({"environment": environment, "repository": repository, **_encode_sharing(shared)})
        return self._call("DELETE", f"/v1/{kind}s/{quote_segment(name)}?{query}")

    def verify(self) -> VerifyDocument:
        """Rebuild the derived state from the stored events and compare it with the current state."""
        return self.post("/v1/store/verify", {}, timeout_s=VERIFY_TIMEOUT_S)

    def open_dashboard(self) -> DashboardDocument:
        """Start the dashboard and return a single-use login URL."""
        return self.post("/v1/dashboard", {})

    def wait_for_dashboard_login(self, url: str) -> bool:
        """Wait a few seconds for a browser to open the login URL, and return whether one did."""
        return bool(self.post("/v1/dashboard/entered", {"url": url})["entered"])

    def restart(self) -> Document:
        """Ask the daemon to shut down gracefully and start again (coterie.stopping/1)."""
        return self.post("/v1/restart", {})

    def settings_status(self) -> Document:
        """Return the settings that need a restart, and problems in the file (coterie.settings-status/1)."""
        return self._call("GET", "/v1/settings/status")

    def stop(self) -> Document:
        """Ask the daemon to shut down gracefully (coterie.stopping/1)."""
        return self.post("/v1/stop", {})

    def events(self, run: str | None = None, within_s: float | None = None) -> Generator[tuple[str, Any]]:
        """Yield (event, document) for each change, indefinitely. With `run`, its current state comes first.

        Raise StreamEnded if the daemon stops, and TimeoutError after `within_s` seconds.
        """
        query = "" if run is None else f"?{urlencode({'run': run})}"
        yield from self._events(f"/v1/events{query}", within_s)
        raise self._build_stopped_error()

    def log(self, run: str, job: str, attempt: int | None, follow: bool, offset: int = 0) -> Generator[bytes]:
        """Stream a job's log. With `follow`, continue until the job ends, reconnecting after idle timeouts."""
        return self._log(f"/v1/workflows/{quote_segment(run)}/logs/{quote_segment(job)}", attempt, follow, offset)

    def registrations(self) -> RegistrationsDocument:
        """Return the registered workflows."""
        return self.get("/v1/registrations")

    def register(self, request: Mapping[str, object]) -> RegistrationDocument:
        """Register a workflow."""
        return self.post("/v1/registrations", request)

    def unregister(self, name: str) -> RegistrationsDocument:
        """Unregister a workflow and return the remaining registrations."""
        return self.post("/v1/registrations/remove", {"name": name})

    def trigger(self, request: Mapping[str, object]) -> OutcomesDocument:
        """Dispatch an event to all registered workflows."""
        return self.post("/v1/triggers", request, timeout_s=GIT_TIMEOUT_S)

    def repositories(self, *, registered: bool = False) -> RepositoriesDocument:
        """Return the repositories of the coterie. `registered` adds those that have only registered workflows."""
        return self.get("/v1/repositories?registered=true" if registered else "/v1/repositories")

    def add_repository(self, request: Mapping[str, object]) -> RepositoryDocument:
        """Add a repository. `request` has the fields of `AddRepositoryBody` in coterie.api.bodies."""
        return self.post("/v1/repositories/add", request, timeout_s=GIT_TIMEOUT_S)

    def migrate_repository(self, request: Mapping[str, object]) -> MigrationDocument:
        """Apply a step of a migration. `request` has the fields of `MigrateRepositoryBody` in coterie.api.bodies."""
        return self.post("/v1/repositories/migrate", request, timeout_s=GIT_TIMEOUT_S)

    def remove_repository(self, repository: str, *, local: bool = False) -> RepositoriesDocument:
        """Remove a repository, or only this machine's access to it, and return the remaining ones."""
        return self.post("/v1/repositories/delete", {"repository": repository, "local": local}, timeout_s=GIT_TIMEOUT_S)

    def watch_repository(self, request: Mapping[str, object]) -> RepositoryDocument:
        """Start watching a Git repository."""
        return self.post("/v1/repositories", request, timeout_s=GIT_TIMEOUT_S)

    def unwatch_repository(self, directory: str) -> RepositoriesDocument:
        """Stop watching a Git repository and return the remaining ones."""
        return self.post("/v1/repositories/remove", {"directory": directory})

    def bootstrap_history(self) -> TriesDocument:
        """Return the recent peer discovery attempts, oldest first."""
        return self.get("/v1/bootstrap")

    def bootstrap(self) -> TriesDocument:
        """Run a peer discovery round now and return its attempts."""
        return self.post("/v1/bootstrap", {}, timeout_s=ROUND_TIMEOUT_S)

    def put_blob(self, file: Path) -> BlobDocument:
        """Store a file as a blob and return its description, including the CID."""
        with file.open("rb") as body:
            headers = {"Content-Type": "application/octet-stream", "Content-Length": str(file.stat().st_size)}
            return self._call("POST", "/v1/blobs", body, headers, BLOB_TIMEOUT_S)

    def remove_blob(self, cid: str) -> BlobDocument:
        """Remove a blob that was added with `put_blob`."""
        return self.post("/v1/blobs/remove", {"cid": cid})

    def disk(self) -> DiskDocument:
        """Return a breakdown of disk usage on this machine."""
        return self._call("GET", "/v1/disk", timeout_s=DISK_TIMEOUT_S)

    def free_disk(self, bytes_to_free: int, dry_run: bool) -> FreedDocument:
        """Free disk space now or, with `dry_run`, report what would be deleted."""
        return self.post("/v1/disk/free", {"bytes": bytes_to_free, "try_only": dry_run}, timeout_s=DISK_TIMEOUT_S)

    def pin_run(self, prefix: str, keep: bool) -> KeptRunDocument:
        """Pin or unpin a run's data on all members."""
        return self.post(f"/v1/workflows/{quote_segment(prefix)}/keep", {"keep": keep})

    @contextmanager
    def blob(self, cid: str, source: str | None) -> Generator[tuple[int, Iterator[bytes]]]:
        """Yield a blob's size (0 if unknown) and its chunks. Raise StreamEnded if the stream is interrupted."""
        target = add_query(f"/v1/blobs/{quote_segment(cid)}", {"source": source})
        with self._request("GET", target, timeout_s=BLOB_TIMEOUT_S) as response:
            yield int(response.getheader(SIZE_HEADER, "0")), iter_chunks(response)


def find_client(explicit: Path | None, environ: Mapping[str, str] = os.environ) -> Client:
    """Return a client for the first applicable socket: `explicit`, COTERIE_SOCKET, or the default sockets.

    The default sockets are those of the user's daemon and of the system service.
    """
    tried = list_client_sockets(explicit, environ)
    path = next((path for path in tried if may_exist(path)), tried[0])
    return Client(path, tried)


def _encode_sharing(shared: bool | None) -> dict[str, bool]:
    """Return the `shared` field of a request. It is omitted by default, because older daemons reject it."""
    return {} if shared is None else {"shared": shared}
