"""The client of the control socket: standard library only, so that a command answers at once."""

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
    Refused,
    StreamEnded,
    chunks_of,
    segment,
    with_query,
)
from coterie.formats.documents import (
    ArtifactsDocument,
    BlobDocument,
    ChecksDocument,
    ClockDocument,
    DashboardDocument,
    DiscoveryDocument,
    DiskDocument,
    DrainDocument,
    EnvironmentDocument,
    EnvironmentsDocument,
    FreedDocument,
    HeirDocument,
    InviteDocument,
    KeptRunDocument,
    MembersDocument,
    NetworkDocument,
    NotificationsDocument,
    NotificationTestDocument,
    OutcomesDocument,
    RecoveryDocument,
    RegistrationDocument,
    RegistrationsDocument,
    RemovalDocument,
    ReplacementDocument,
    RepositoriesDocument,
    RepositoryDocument,
    RolesDocument,
    RunDocument,
    RunsDocument,
    RunStepsDocument,
    ServedJobsDocument,
    StatusDocument,
    TriesDocument,
    ValueDocument,
    ValuesDocument,
    VerifyDocument,
)
from coterie.system.locations import client_sockets, may_be_there

__all__ = ["Client", "DaemonNotRunning", "Document", "Refused", "StreamEnded", "find_client"]

ValueKind = Literal["secret", "variable"]
VERIFY_TIMEOUT_S = 1800.0  # every stored event is checked again
UPLOAD_TIMEOUT_S = 120.0
RERUN_TIMEOUT_S = 150.0  # the daemon looks for the source tree at other peers for two minutes
ARTIFACT_TIMEOUT_S = 150.0  # the daemon looks for it at other peers for two minutes
GIT_TIMEOUT_S = 300.0  # a repository that is watched for the first time is read as a whole
ROUND_TIMEOUT_S = 60.0  # a round takes half a minute at most, and one that runs already may have to end before
BLOB_TIMEOUT_S = 150.0  # the daemon looks for it at other peers for two minutes
NOTIFY_TIMEOUT_S = 60.0  # the daemon tries each target for three quarters of a minute at most
REMOVAL_TIMEOUT_S = 120.0  # the daemon looks through old runs for secrets
DISK_TIMEOUT_S: Final = 600.0  # a disk with a million files is looked through, and some of them are removed
SIZE_HEADER: Final = "coterie-blob-bytes"


class Client(ExecutionCalls, TaskCalls):
    """Speaks to one daemon. Every call raises `DaemonNotRunning`, `Refused` or another UserError."""

    def status(self) -> StatusDocument:
        """The state of this daemon."""
        return self._call("GET", "/v1/status")

    def health(self) -> Document:
        """Answers as soon as the daemon serves (coterie.health/1)."""
        return self._call("GET", "/v1/health")

    def members(self) -> MembersDocument:
        """The coterie as this peer sees it."""
        return self._call("GET", "/v1/members")

    def network(self) -> NetworkDocument:
        """Tells how this peer and others reach each other."""
        return self._call("GET", "/v1/network")

    def served_jobs(self, since: str = "") -> ServedJobsDocument:
        """The jobs that ran on this machine since an RFC 3339 time."""
        return self._call("GET", f"/v1/policy/log?{urlencode({'since': since})}")

    def checks(self) -> ChecksDocument:
        """Tells what is well with the daemon and its coterie, what is not, and what helps."""
        return self._call("GET", "/v1/checks")

    def github(self) -> DiscoveryDocument:
        """Tells who looks after repositories on GitHub, Gitea and Forgejo, and how it goes."""
        return self._call("GET", "/v1/github")

    def notifications(self) -> NotificationsDocument:
        """The targets of notifications, and their state."""
        return self._call("GET", "/v1/notifications")

    def test_notifications(self) -> NotificationTestDocument:
        """Sends a message to each target now, and tells what each answers."""
        return self._post("/v1/notifications/test", {}, NOTIFY_TIMEOUT_S)

    def clock(self) -> ClockDocument:
        """Heads, frontier and digest."""
        return self._call("GET", "/v1/clock")

    def runs(self, limit: int) -> RunsDocument:
        """The newest runs first."""
        return self._call("GET", f"/v1/workflows?limit={limit}")

    def run(self, prefix: str) -> RunDocument:
        """One run."""
        return self._call("GET", f"/v1/workflows/{segment(prefix)}")

    def run_steps(self, prefix: str, summaries: bool = False) -> RunStepsDocument:
        """The outcomes of a run's steps."""
        return self._call("GET", f"/v1/workflows/{segment(prefix)}/steps?summaries={'true' if summaries else 'false'}")

    def artifacts(self, prefix: str) -> ArtifactsDocument:
        """The artifacts of a run's jobs."""
        return self._call("GET", f"/v1/workflows/{segment(prefix)}/artifacts")

    def artifact(self, prefix: str, name: str) -> Generator[bytes]:
        """An artifact's zip file in chunks; it may first come from another peer."""
        return self._stream(f"/v1/workflows/{segment(prefix)}/artifacts/{segment(name)}", ARTIFACT_TIMEOUT_S)

    def upload(self, tar: Path) -> str:
        """Hands a source tree to the daemon and returns the name by which `submit` can refer to it, once."""
        with tar.open("rb") as body:
            headers = {"Content-Type": "application/x-tar", "Content-Length": str(tar.stat().st_size)}
            answer = self._call("POST", "/v1/sources", body, headers, UPLOAD_TIMEOUT_S)
        return str(answer["source"])

    def submit(self, request: Mapping[str, object]) -> RunDocument:
        """Submits a run; the keys are those of `SubmitRequest` in coterie.cluster.requests."""
        return self._post("/v1/workflows", request)

    def rerun(self, prefix: str, request: Mapping[str, object]) -> RunDocument:
        """Runs an ended run again, as a new one; the keys are those of `RepeatBody`."""
        return self._post(f"/v1/workflows/{segment(prefix)}/rerun", request, RERUN_TIMEOUT_S)

    def cancel(self, prefix: str, reason: str) -> RunDocument:
        """Asks for the end of a run."""
        return self._post(f"/v1/workflows/{segment(prefix)}/cancel", {"reason": reason})

    def approve(self, prefix: str, job: str | None, reject: bool, comment: str) -> RunDocument:
        """Lets jobs go on that wait for an approval by this peer, or fails them."""
        request = {"job": job, "reject": reject, "comment": comment}
        return self._post(f"/v1/workflows/{segment(prefix)}/approval", request)

    def environments(self) -> EnvironmentsDocument:
        """The environments that have rules here."""
        return self._call("GET", "/v1/environments")

    def set_environment(self, name: str, rules: Mapping[str, object]) -> EnvironmentDocument:
        """Replaces the rules of one; the keys are those of `EnvironmentBody`."""
        headers = {"Content-Type": "application/json"}
        return self._call("PUT", f"/v1/environments/{segment(name)}", json.dumps(rules).encode(), headers)

    def remove_environment(self, name: str, repository: str) -> EnvironmentsDocument:
        """Forgets the rules of one; answers with what is left."""
        query = urlencode({"repository": repository})
        return self._call("DELETE", f"/v1/environments/{segment(name)}?{query}")

    def invite(self, request: Mapping[str, object]) -> InviteDocument:
        """A token for newcomers; the keys are those of `InviteBody` in coterie.api.bodies."""
        return self._post("/v1/invites", request)

    def remove_member(self, member: str, since: str, reason: str) -> RemovalDocument:
        """Removes a member; from the event or run `since` on nothing that it did counts."""
        request = {"member": member, "since": since, "reason": reason}
        return self._post("/v1/members/remove", request, REMOVAL_TIMEOUT_S)

    def set_roles(self, member: str, roles: Sequence[str]) -> RolesDocument:
        """Gives a member these roles and no others."""
        return self._post("/v1/members/roles", {"member": member, "roles": list(roles)})

    def replace_member(self, member: str, since: str = "", reason: str = "") -> ReplacementDocument:
        """Removes a member, and invites another machine to its place."""
        return self._post("/v1/members/replace", {"member": member, "since": since, "reason": reason})

    def drain(self, member: str = "", *, on: bool = True, keep: bool = False) -> DrainDocument:
        """Has a machine take nothing new, or work again."""
        return self._post("/v1/members/drain", {"member": member, "on": on, "keep": keep})

    def held_by(self, member: str = "") -> DrainDocument:
        """Lists what a machine still runs."""
        return self._get("/v1/members/drain", member=member)

    def make_recovery_key(self) -> RecoveryDocument:
        """Makes an invitation for the day when all admins are lost."""
        return self._post("/v1/members/recovery", {})

    def name_heir(self, member: str) -> HeirDocument:
        """Names the admin that comes right behind this machine."""
        return self._post("/v1/members/heir", {"member": member})

    def leave(self, reason: str) -> Document:
        """Ends this machine's own membership (coterie.leaving/1)."""
        return self._post("/v1/members/leave", {"reason": reason})

    def kept_values(self, kind: ValueKind) -> ValuesDocument:
        """The secrets or variables that are kept here."""
        return self._call("GET", f"/v1/{kind}s")

    def keep_value(
        self, kind: ValueKind, name: str, environment: str, value: str, repository: str = ""
    ) -> ValueDocument:
        """Sets one, for the jobs of an environment and the runs of a repository, or with "" for all."""
        bound = {"repository": repository} if repository else {}
        body = json.dumps({"environment": environment, "value": value, **bound}).encode()
        return self._call("PUT", f"/v1/{kind}s/{segment(name)}", body, {"Content-Type": "application/json"})

    def forget_value(self, kind: ValueKind, name: str, environment: str, repository: str = "") -> ValuesDocument:
        """Removes one; answers with what is left."""
        query = urlencode({"environment": environment, "repository": repository})
        return self._call("DELETE", f"/v1/{kind}s/{segment(name)}?{query}")

    def verify(self) -> VerifyDocument:
        """Rebuilds derived state from the stored events and compares."""
        return self._post("/v1/store/verify", {}, VERIFY_TIMEOUT_S)

    def open_dashboard(self) -> DashboardDocument:
        """Has the daemon serve its page, and returns an address that opens it once."""
        return self._post("/v1/dashboard", {})

    def page_entered(self, url: str) -> bool:
        """Waits some seconds for the browser that opens the page by that address; tells whether one did."""
        return bool(self._post("/v1/dashboard/entered", {"url": url})["entered"])

    def stop(self) -> Document:
        """Asks the daemon to exit cleanly (coterie.stopping/1)."""
        return self._post("/v1/stop", {})

    def events(self, run: str | None = None, within_s: float | None = None) -> Generator[tuple[str, Any]]:
        """Changes, as (event, document), without end; with `run` its present state comes first.

        Raises StreamEnded when the daemon goes away, TimeoutError after `within_s`.
        """
        query = "" if run is None else f"?{urlencode({'run': run})}"
        yield from self._events(f"/v1/events{query}", within_s)
        raise self._stopped()

    def log(self, run: str, job: str, attempt: int | None, follow: bool, offset: int = 0) -> Generator[bytes]:
        """A job's output in chunks, with `follow` until it ends; a silent stretch reconnects where it was."""
        return self._log(f"/v1/workflows/{segment(run)}/logs/{segment(job)}", attempt, follow, offset)

    def registrations(self) -> RegistrationsDocument:
        """The registered workflows."""
        return self._get("/v1/registrations")

    def register(self, request: Mapping[str, object]) -> RegistrationDocument:
        """Registers a workflow."""
        return self._post("/v1/registrations", request)

    def unregister(self, name: str) -> RegistrationsDocument:
        """Takes a registered workflow off; gives those that are left."""
        return self._post("/v1/registrations/remove", {"name": name})

    def trigger(self, request: Mapping[str, object]) -> OutcomesDocument:
        """Lets an event happen to all registered workflows."""
        return self._post("/v1/triggers", request)

    def repositories(self) -> RepositoriesDocument:
        """The git directories that the daemon watches."""
        return self._get("/v1/repositories")

    def watch_repository(self, request: Mapping[str, object]) -> RepositoryDocument:
        """Watches a git directory."""
        return self._post("/v1/repositories", request, GIT_TIMEOUT_S)

    def unwatch_repository(self, directory: str) -> RepositoriesDocument:
        """Watches a git directory no longer; gives those that are left."""
        return self._post("/v1/repositories/remove", {"directory": directory})

    def bootstrap_history(self) -> TriesDocument:
        """The latest attempts to find peers, oldest first."""
        return self._get("/v1/bootstrap")

    def bootstrap(self) -> TriesDocument:
        """Looks for peers now, and tells what was tried."""
        return self._post("/v1/bootstrap", {}, ROUND_TIMEOUT_S)

    def put_blob(self, file: Path) -> BlobDocument:
        """Hands a file to the daemon, which names it."""
        with file.open("rb") as body:
            headers = {"Content-Type": "application/octet-stream", "Content-Length": str(file.stat().st_size)}
            return self._call("POST", "/v1/blobs", body, headers, BLOB_TIMEOUT_S)

    def remove_blob(self, cid: str) -> BlobDocument:
        """Removes a file that was handed over."""
        return self._post("/v1/blobs/remove", {"cid": cid})

    def disk(self) -> DiskDocument:
        """Tells who takes how much of the machine's disk."""
        return self._call("GET", "/v1/disk", timeout_s=DISK_TIMEOUT_S)

    def free_disk(self, bytes_wanted: int, try_only: bool) -> FreedDocument:
        """Makes room now, or tells what would go."""
        return self._post("/v1/disk/free", {"bytes": bytes_wanted, "try_only": try_only}, DISK_TIMEOUT_S)

    def keep_run(self, prefix: str, keep: bool) -> KeptRunDocument:
        """Has all members keep what they have of a run, or no longer."""
        return self._post(f"/v1/workflows/{segment(prefix)}/keep", {"keep": keep})

    @contextmanager
    def blob(self, cid: str, source: str | None) -> Generator[tuple[int, Iterator[bytes]]]:
        """The size of a file, or 0, and its bytes in chunks; a stream that breaks off raises StreamEnded."""
        target = with_query(f"/v1/blobs/{segment(cid)}", {"source": source})
        with self._answered("GET", target, timeout_s=BLOB_TIMEOUT_S) as response:
            yield int(response.getheader(SIZE_HEADER, "0")), chunks_of(response)


def find_client(explicit: Path | None, environ: Mapping[str, str] = os.environ) -> Client:
    """The client of the daemon at `explicit`, else COTERIE_SOCKET, else the user's or the system's service."""
    tried = client_sockets(explicit, environ)
    path = next((path for path in tried if may_be_there(path)), tried[0])
    return Client(path, tried)
