"""The control socket client. It uses only the standard library, so that commands start quickly."""

# mypy: no-warn-return-any
# The return annotations assign a type to the JSON of each route.

import os
from collections.abc import Generator, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Literal

from coterie.client.calls.client_executions import ExecutionCalls
from coterie.client.calls.client_tasks import TaskCalls
from coterie.client.calls.connection import (
    SIZE_HEADER,
    DaemonNotRunning,
    DaemonTooOld,
    Document,
    OptionalRoute,
    RequestRejected,
    StreamEnded,
    add_query,
    iter_chunks,
    quote_segment,
)
from coterie.formats.documents import (
    ArtifactsDocument,
    BlobDocument,
    ClockDocument,
    DeploymentsDocument,
    EnvironmentsDocument,
    HealthDocument,
    HistoriesDocument,
    InviteDocument,
    MembersDocument,
    NetworkDocument,
    RegistrationDocument,
    RegistrationsDocument,
    RepositoriesDocument,
    RunDocument,
    RunRowDocument,
    RunRowsDocument,
    RunsDocument,
    RunStepsDocument,
    SourceDocument,
    StatusDocument,
    TimingsDocument,
    TriesDocument,
    ValueDocument,
    ValuesDocument,
    VotersDocument,
)
from coterie.system.locations import list_client_sockets, may_exist

__all__ = ["Client", "DaemonNotRunning", "Document", "RequestRejected", "StreamEnded", "find_client"]

ValueKind = Literal["secret", "variable"]
UPLOAD_TIMEOUT_S = 120.0
RERUN_TIMEOUT_S = 150.0  # the daemon searches other peers for the source tree for up to two minutes
ARTIFACT_TIMEOUT_S = 150.0  # the daemon searches other peers for up to two minutes
GIT_TIMEOUT_S = 300.0  # a newly watched repository is read in full
ROUND_TIMEOUT_S = 60.0  # a discovery round takes up to 30 s, and may wait for one in progress
BLOB_TIMEOUT_S = 150.0  # the daemon searches other peers for up to two minutes


class Client(ExecutionCalls, TaskCalls):
    """A connection with methods for the calls that several callers share, and for streams and uploads.

    Call any other route with `get`, `post`, `put` or `delete`.
    """

    def status(self) -> StatusDocument:
        """Return the daemon's status."""
        return self.get("/v1/status")

    def health(self) -> HealthDocument:
        """Return coterie.health/1. This succeeds as soon as the daemon is serving."""
        return self.get("/v1/health")

    def require_run_kinds(self, subject: str) -> None:
        """Raise DaemonTooOld unless the daemon reports the kind of each run, and reads the newest lists."""
        if "version" not in self.health():  # it came with the same release
            raise DaemonTooOld(f"{subject} needs a daemon with release 0.8.0 or later", self.remote)

    def members(self) -> MembersDocument:
        """Return the members as seen by this peer."""
        return self.get("/v1/members")

    def network(self, *, recheck: bool = False) -> NetworkDocument:
        """Return the connectivity between this peer and the others. With `recheck`, repeat a failed test first."""
        return self.get("/v1/network", recheck=recheck or None)

    def clock(self) -> ClockDocument:
        """Return the clock's heads, frontier and digest."""
        return self.get("/v1/clock")

    def runs(self, limit: int) -> RunsDocument:
        """Return up to `limit` runs, newest first."""
        return self.get("/v1/workflows", limit=limit)

    def run_rows(self, limit: int, **filters: Any) -> RunRowsDocument:
        """Return a page of run summaries, newest first. `filters` are the query parameters of the route."""
        return self.get("/v1/runs", limit=limit, **filters)

    def run_row(self, prefix: str) -> RunRowDocument:
        """Return the summary of a run."""
        return self.get(f"/v1/runs/{quote_segment(prefix)}")

    def test_histories(self, prefix: str) -> HistoriesDocument:
        """Return the recent history of a run's failed and flaky tests."""
        return self.get(f"/v1/runs/{quote_segment(prefix)}/tests")

    def deployments(self, repository: str) -> DeploymentsDocument:
        """Return the deployments of each environment, given a repository's full name."""
        return self.get("/v1/deployments", repository=repository)

    def timings(self, repository: str) -> TimingsDocument:
        """Return the trends of queue time and run time, given a repository's full name."""
        return self.get("/v1/timings", repository=repository)

    def run(self, prefix: str) -> RunDocument:
        """Return a run by its ID or a unique prefix."""
        return self.get(f"/v1/workflows/{quote_segment(prefix)}")

    def run_steps(self, prefix: str, summaries: bool = False) -> RunStepsDocument:
        """Return the outcomes of a run's steps."""
        return self.get(f"/v1/workflows/{quote_segment(prefix)}/steps", summaries=summaries)

    def artifacts(self, prefix: str) -> ArtifactsDocument:
        """Return the artifacts of a run's jobs. The daemon first builds those of a list's large results."""
        return self.get(f"/v1/workflows/{quote_segment(prefix)}/artifacts", timeout_s=ARTIFACT_TIMEOUT_S)

    def list_stored_artifacts(self, prefix: str) -> set[str]:
        """Return the names of a run's artifacts, without those that the daemon would have to build."""
        listing: ArtifactsDocument = self.get(f"/v1/workflows/{quote_segment(prefix)}/artifacts", build=False)
        return {artifact["name"] for artifact in listing["artifacts"]}

    def artifact(self, prefix: str, name: str) -> Generator[bytes]:
        """Stream an artifact's zip file. The daemon may first fetch it from another peer."""
        return self._stream(
            f"/v1/workflows/{quote_segment(prefix)}/artifacts/{quote_segment(name)}", ARTIFACT_TIMEOUT_S
        )

    def upload(self, tar: Path) -> str:
        """Upload a source tree and return a single-use name to pass to `submit`."""
        response: SourceDocument = self.post_file("/v1/sources", tar, UPLOAD_TIMEOUT_S, "application/x-tar")
        return response["source"]

    def send_source(self, tar: Path) -> dict[str, str]:
        """Upload a source tree unless the daemon has it already. Return the fields that name it in a submission."""
        from coterie_protocols.formats.unixfs import LEAF_BYTES, UnixfsHasher  # lazy: it needs libipld

        hasher = UnixfsHasher()
        with tar.open("rb") as file:
            while leaf := file.read(LEAF_BYTES):
                hasher.update(leaf)
        with OptionalRoute():  # the tree is unknown
            stored: BlobDocument = self.post("/v1/sources/find", timeout_s=UPLOAD_TIMEOUT_S, cid=hasher.cid())
            return {"stored_source": stored["cid"]}
        return {"source": self.upload(tar)}

    def submit(self, request: Mapping[str, object]) -> RunDocument:
        """Submit a run. `request` has the fields of `SubmitRequest` in coterie.cluster.requests."""
        return self.post("/v1/workflows", request)

    def rerun(self, prefix: str, request: Mapping[str, object]) -> RunDocument:
        """Rerun a finished run as a new run. `request` is the body of the rerun route."""
        return self.post(f"/v1/workflows/{quote_segment(prefix)}/rerun", request, timeout_s=RERUN_TIMEOUT_S)

    def cancel(self, prefix: str, reason: str) -> RunDocument:
        """Request cancellation of a run."""
        return self.post(f"/v1/workflows/{quote_segment(prefix)}/cancel", {"reason": reason})

    def environments(self) -> EnvironmentsDocument:
        """Return the environments that have local or shared protection rules."""
        return self.get("/v1/environments")

    def invite(self, request: Mapping[str, object]) -> InviteDocument:
        """Create an invitation. `request` has the fields of `InviteBody` in coterie.api.bodies."""
        return self.post("/v1/invites", request)

    def list_voters(self) -> VotersDocument:
        """Return the members that make results final and grant protected jobs."""
        return self.get("/v1/members/voters")

    def list_values(self, kind: ValueKind) -> ValuesDocument:
        """Return the secrets or variables, both local and shared."""
        return self.get(f"/v1/{kind}s")

    def set_value(
        self,
        kind: ValueKind,
        name: str,
        environment: str,
        value: str,
        repository: str = "",
        shared: bool | None = None,
        public: bool = False,
    ) -> ValueDocument:
        """Set a secret or variable. An empty `environment` or `repository` matches all.

        By default, the value is shared if it already is, or if its repository was added. A secret for a pattern, such
        as `github.com/acme/*`, applies only to private repositories unless it is `public`.
        """
        body = {
            "environment": environment,
            "value": value,
            "repository": repository,
            "shared": shared,
            "public": public,
        }
        return self.put(f"/v1/{kind}s/{quote_segment(name)}", body)

    def share_value(self, kind: ValueKind, name: str, environment: str, repository: str = "") -> ValueDocument:
        """Turn a local secret or variable into a shared one."""
        return self.post(f"/v1/{kind}s/{quote_segment(name)}/share", environment=environment, repository=repository)

    def events(self, run: str | None = None, within_s: float | None = None) -> Generator[tuple[str, Any]]:
        """Yield (event, document) for each change, indefinitely. With `run`, its current state comes first.

        Raise StreamEnded if the daemon stops, and TimeoutError after `within_s` seconds.
        """
        yield from self._events(add_query("/v1/events", {"run": run}), within_s)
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

    def repositories(self, *, registered: bool = False) -> RepositoriesDocument:
        """Return the repositories of the coterie. `registered` adds those that have only registered workflows."""
        return self.get("/v1/repositories", registered=registered or None)

    def bootstrap(self) -> TriesDocument:
        """Run a peer discovery round now and return its attempts."""
        return self.post("/v1/bootstrap", timeout_s=ROUND_TIMEOUT_S)

    def put_blob(self, file: Path, route: str = "/v1/blobs") -> BlobDocument:
        """Store a file as a blob and return its description, including the CID."""
        return self.post_file(route, file, BLOB_TIMEOUT_S)

    @contextmanager
    def blob(self, cid: str, source: str | None) -> Generator[tuple[int, Iterator[bytes]]]:
        """Yield a blob's size (0 if unknown) and its chunks. Raise StreamEnded if the stream is interrupted."""
        target = add_query(f"/v1/blobs/{quote_segment(cid)}", {"source": source})
        with self._request("GET", target, timeout_s=BLOB_TIMEOUT_S) as response:
            yield int(response.getheader(SIZE_HEADER, "0")), iter_chunks(response)


def find_client(explicit: Path | None, environ: Mapping[str, str] = os.environ) -> Client:
    """Return a client for the first applicable socket: `explicit`, COTERIE_SOCKET, or the default sockets.

    The default sockets are those of the user's daemon and of the system service. The client's requests raise
    DaemonTooOld if it cannot work with the daemon's release.
    """
    tried = list_client_sockets(explicit, environ)
    path = next((path for path in tried if may_exist(path)), tried[0])
    client = Client(path, tried)
    client.checks_release = not client.is_job_socket  # a job cannot ask for the version
    return client
