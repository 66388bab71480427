"""The client of the control socket: standard library only, so that a command answers at once."""

import json
import os
from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final, Literal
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

    def status(self) -> Document:
        """The state of this daemon (coterie.status/1)."""
        return self._call("GET", "/v1/status")

    def health(self) -> Document:
        """Answers as soon as the daemon serves (coterie.health/1)."""
        return self._call("GET", "/v1/health")

    def members(self) -> Document:
        """The coterie as this peer sees it (coterie.members/1)."""
        return self._call("GET", "/v1/members")

    def network(self) -> Document:
        """Tells how this peer and others reach each other (coterie.network/1)."""
        return self._call("GET", "/v1/network")

    def served_jobs(self, since: str = "") -> Document:
        """The jobs that ran on this machine since an RFC 3339 time (coterie.served-jobs/1)."""
        return self._call("GET", f"/v1/policy/log?{urlencode({'since': since})}")

    def checks(self) -> Document:
        """Tells what is well with the daemon and its coterie, what is not, and what helps (coterie.checks/1)."""
        return self._call("GET", "/v1/checks")

    def github(self) -> Document:
        """Tells who looks after repositories on GitHub, Gitea and Forgejo, and how it goes (coterie.github/1)."""
        return self._call("GET", "/v1/github")

    def notifications(self) -> Document:
        """The targets of notifications, and their state (coterie.notifications/1)."""
        return self._call("GET", "/v1/notifications")

    def test_notifications(self) -> Document:
        """Sends a message to each target now, and tells what each answers (coterie.notification-test/1)."""
        return self._post("/v1/notifications/test", {}, NOTIFY_TIMEOUT_S)

    def clock(self) -> Document:
        """Heads, frontier and digest (coterie.clock/1)."""
        return self._call("GET", "/v1/clock")

    def runs(self, limit: int) -> Document:
        """The newest runs first (coterie.runs/1)."""
        return self._call("GET", f"/v1/workflows?limit={limit}")

    def run(self, prefix: str) -> Document:
        """One run (coterie.run/1)."""
        return self._call("GET", f"/v1/workflows/{segment(prefix)}")

    def run_steps(self, prefix: str, summaries: bool = False) -> Document:
        """The outcomes of a run's steps (coterie.run-steps/1)."""
        return self._call("GET", f"/v1/workflows/{segment(prefix)}/steps?summaries={'true' if summaries else 'false'}")

    def artifacts(self, prefix: str) -> Document:
        """The artifacts of a run's jobs (coterie.artifacts/1)."""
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

    def submit(self, request: Mapping[str, object]) -> Document:
        """Submits a run (coterie.run/1); the keys are those of `SubmitRequest` in coterie.cluster.requests."""
        return self._post("/v1/workflows", request)

    def rerun(self, prefix: str, request: Mapping[str, object]) -> Document:
        """Runs an ended run again, as a new one (coterie.run/1); the keys are those of `RepeatBody`."""
        return self._post(f"/v1/workflows/{segment(prefix)}/rerun", request, RERUN_TIMEOUT_S)

    def cancel(self, prefix: str, reason: str) -> Document:
        """Asks for the end of a run (coterie.run/1)."""
        return self._post(f"/v1/workflows/{segment(prefix)}/cancel", {"reason": reason})

    def approve(self, prefix: str, job: str | None, reject: bool, comment: str) -> Document:
        """Lets jobs go on that wait for an approval by this peer, or fails them (coterie.run/1)."""
        request = {"job": job, "reject": reject, "comment": comment}
        return self._post(f"/v1/workflows/{segment(prefix)}/approval", request)

    def environments(self) -> Document:
        """The environments that have rules here (coterie.environments/1)."""
        return self._call("GET", "/v1/environments")

    def set_environment(self, name: str, rules: Mapping[str, object]) -> Document:
        """Replaces the rules of one (coterie.environment/1); the keys are those of `EnvironmentBody`."""
        headers = {"Content-Type": "application/json"}
        return self._call("PUT", f"/v1/environments/{segment(name)}", json.dumps(rules).encode(), headers)

    def remove_environment(self, name: str, repository: str) -> Document:
        """Forgets the rules of one; answers with what is left (coterie.environments/1)."""
        query = urlencode({"repository": repository})
        return self._call("DELETE", f"/v1/environments/{segment(name)}?{query}")

    def invite(self, request: Mapping[str, object]) -> Document:
        """A token for newcomers (coterie.invite/1); the keys are those of `InviteBody` in coterie.api.bodies."""
        return self._post("/v1/invites", request)

    def remove_member(self, member: str, since: str, reason: str) -> Document:
        """Removes a member (coterie.removal/1); from the event or run `since` on nothing that it did counts."""
        request = {"member": member, "since": since, "reason": reason}
        return self._post("/v1/members/remove", request, REMOVAL_TIMEOUT_S)

    def set_roles(self, member: str, roles: Sequence[str]) -> Document:
        """Gives a member these roles and no others (coterie.roles/1)."""
        return self._post("/v1/members/roles", {"member": member, "roles": list(roles)})

    def replace_member(self, member: str, since: str = "", reason: str = "") -> Document:
        """Removes a member, and invites another machine to its place (coterie.replacement/1)."""
        return self._post("/v1/members/replace", {"member": member, "since": since, "reason": reason})

    def drain(self, member: str = "", *, on: bool = True, keep: bool = False) -> Document:
        """Has a machine take nothing new, or work again (coterie.drain/1)."""
        return self._post("/v1/members/drain", {"member": member, "on": on, "keep": keep})

    def held_by(self, member: str = "") -> Document:
        """Lists what a machine still runs (coterie.drain/1)."""
        return self._get("/v1/members/drain", member=member)

    def make_recovery_key(self) -> Document:
        """Makes an invitation for the day when all admins are lost (coterie.recovery/1)."""
        return self._post("/v1/members/recovery", {})

    def name_heir(self, member: str) -> Document:
        """Names the admin that comes right behind this machine (coterie.heir/1)."""
        return self._post("/v1/members/heir", {"member": member})

    def leave(self, reason: str) -> Document:
        """Ends this machine's own membership (coterie.leaving/1)."""
        return self._post("/v1/members/leave", {"reason": reason})

    def kept_values(self, kind: ValueKind) -> Document:
        """The secrets or variables that are kept here (coterie.values/1)."""
        return self._call("GET", f"/v1/{kind}s")

    def keep_value(self, kind: ValueKind, name: str, environment: str, value: str, repository: str = "") -> Document:
        """Sets one, for the jobs of an environment and the runs of a repository, or with "" for all."""
        bound = {"repository": repository} if repository else {}
        body = json.dumps({"environment": environment, "value": value, **bound}).encode()
        return self._call("PUT", f"/v1/{kind}s/{segment(name)}", body, {"Content-Type": "application/json"})

    def forget_value(self, kind: ValueKind, name: str, environment: str, repository: str = "") -> Document:
        """Removes one; answers with what is left (coterie.values/1)."""
        query = urlencode({"environment": environment, "repository": repository})
        return self._call("DELETE", f"/v1/{kind}s/{segment(name)}?{query}")

    def verify(self) -> Document:
        """Rebuilds derived state from the stored events and compares (coterie.verify/1)."""
        return self._post("/v1/store/verify", {}, VERIFY_TIMEOUT_S)

    def open_dashboard(self) -> Document:
        """Has the daemon serve its page, and returns an address that opens it once (coterie.dashboard/1)."""
        return self._post("/v1/dashboard", {})

    def page_entered(self, url: str) -> bool:
        """Waits some seconds for the browser that opens the page by that address; tells whether one did."""
        return bool(self._post("/v1/dashboard/entered", {"url": url})["entered"])

    def stop(self) -> Document:
        """Asks the daemon to exit cleanly (coterie.stopping/1)."""
        return self._post("/v1/stop", {})

    def events(self, run: str | None = None, within_s: float | None = None) -> Generator[tuple[str, Document]]:
        """Changes, as (event, document), without end; with `run` its present state comes first.

        Raises StreamEnded when the daemon goes away, TimeoutError after `within_s`.
        """
        query = "" if run is None else f"?{urlencode({'run': run})}"
        yield from self._events(f"/v1/events{query}", within_s)
        raise self._stopped()

    def log(self, run: str, job: str, attempt: int | None, follow: bool, offset: int = 0) -> Generator[bytes]:
        """A job's output in chunks, with `follow` until it ends; a silent stretch reconnects where it was."""
        return self._log(f"/v1/workflows/{segment(run)}/logs/{segment(job)}", attempt, follow, offset)

    def registrations(self) -> Document:
        """The registered workflows (coterie.registrations/1)."""
        return self._get("/v1/registrations")

    def register(self, request: Mapping[str, object]) -> Document:
        """Registers a workflow (coterie.registration/1)."""
        return self._post("/v1/registrations", request)

    def unregister(self, name: str) -> Document:
        """Takes a registered workflow off; gives those that are left."""
        return self._post("/v1/registrations/remove", {"name": name})

    def trigger(self, request: Mapping[str, object]) -> Document:
        """Lets an event happen to all registered workflows (coterie.trigger/1)."""
        return self._post("/v1/triggers", request)

    def repositories(self) -> Document:
        """The git directories that the daemon watches (coterie.repositories/1)."""
        return self._get("/v1/repositories")

    def watch_repository(self, request: Mapping[str, object]) -> Document:
        """Watches a git directory (coterie.repository/1)."""
        return self._post("/v1/repositories", request, GIT_TIMEOUT_S)

    def unwatch_repository(self, directory: str) -> Document:
        """Watches a git directory no longer; gives those that are left."""
        return self._post("/v1/repositories/remove", {"directory": directory})

    def bootstrap_history(self) -> Document:
        """The latest attempts to find peers, oldest first (coterie.bootstrap/1)."""
        return self._get("/v1/bootstrap")

    def bootstrap(self) -> Document:
        """Looks for peers now, and tells what was tried (coterie.bootstrap/1)."""
        return self._post("/v1/bootstrap", {}, ROUND_TIMEOUT_S)

    def put_blob(self, file: Path) -> Document:
        """Hands a file to the daemon, which names it (coterie.blob/1)."""
        with file.open("rb") as body:
            headers = {"Content-Type": "application/octet-stream", "Content-Length": str(file.stat().st_size)}
            return self._call("POST", "/v1/blobs", body, headers, BLOB_TIMEOUT_S)

    def remove_blob(self, cid: str) -> Document:
        """Removes a file that was handed over (coterie.blob/1)."""
        return self._post("/v1/blobs/remove", {"cid": cid})

    def disk(self) -> Document:
        """Tells who takes how much of the machine's disk (coterie.disk/1)."""
        return self._call("GET", "/v1/disk", timeout_s=DISK_TIMEOUT_S)

    def free_disk(self, bytes_wanted: int, try_only: bool) -> Document:
        """Makes room now, or tells what would go (coterie.disk-freed/1)."""
        return self._post("/v1/disk/free", {"bytes": bytes_wanted, "try_only": try_only}, DISK_TIMEOUT_S)

    def keep_run(self, prefix: str, keep: bool) -> Document:
        """Has all members keep what they have of a run, or no longer (coterie.kept-run/1)."""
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
