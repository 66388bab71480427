"""Makes one host a working member.

The order matters for a command that is interrupted and repeated. Everything that can refuse the host comes before the
first change. The daemon starts last, so a member that is running needs nothing more.
"""

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from coterie.cli.cluster.servers import build_invitation_request, expand_privileges
from coterie.client.calls.client import Client
from coterie.features.fleet import host_program
from coterie.features.fleet.cluster import find_contact, find_member, run_first_job, wait_until_online
from coterie.features.fleet.host import Host, Membership
from coterie.features.fleet.payload import Payload
from coterie.features.fleet.progress import Advice, Progress
from coterie.system.locations import SYSTEM_CONFIG
from coterie_protocols.errors import UserError

INVITATION_VALID_S: Final = 3600.0


@dataclass(frozen=True, slots=True)
class AddOptions:
    labels: tuple[str, ...]
    is_server: bool
    is_temporary: bool
    is_system: bool
    privileges: tuple[str, ...] = ()

    def build_invitation_request(self) -> dict[str, object]:
        return build_invitation_request(
            self.labels, server=self.is_server, temporary=self.is_temporary, privileges=self.privileges
        )


def prepare(host: Host, options: AddOptions) -> None:
    """Choose the kind of service. This can ask for a password."""
    facts = host.facts
    if options.is_system and not facts["has_systemd"]:
        raise UserError("it was not booted with systemd, so it cannot have a system service", "omit --system")
    if options.is_system or (facts["is_root"] and facts["has_systemd"]):
        host.use_system_service()
    elif facts["has_system_service"] and facts["has_systemd"] and facts["status"] is None:
        raise UserError("it has a system service of Coterie, which this user cannot reach", "add --system")


class Addition:
    """The methods raise UserError."""

    def __init__(self, host: Host, options: AddOptions, payload: Payload, progress: Progress) -> None:
        self._host = host
        self._options = options
        self._payload = payload
        self._progress = progress
        self._report = progress.reports[host.destination]
        self._config = ("--config", str(SYSTEM_CONFIG)) if host.is_system else ()
        self._service = ("service", "install", *(() if host.is_system else ("--user",)))
        self._has_service = False
        self.has_coterie = bool(host.facts["status"] or host.facts["membership"])
        """Whether the host may have one, even if `found` fails."""

    def found(self) -> Client:
        """Create a coterie on the host, unless it has one. Return the client for its daemon."""
        host = self._host
        membership = host.read_membership()
        self.has_coterie = membership is not None
        if not host.facts["status"]:
            self._install(is_new=membership is None)
            self.has_coterie = True
            if membership is None:
                if self._options.labels:
                    host.run_coterie("config", "set", *self._config, "labels", json.dumps(self._options.labels))
                host.run_coterie("init", *self._config)
            self._start()
        self._inspect_result()
        client = Client(Path(str(host.remote_socket)))
        self._finish(client, client.status()["peer"], "founded the coterie" if membership is None else "was a member")
        return client

    def join(self, client: Client) -> None:
        host = self._host
        self._show("checking")
        membership = host.read_membership()
        if membership is not None and membership.coterie != client.status()["coterie"]:
            hint = (
                f"to add machines to that one, set COTERIE_SOCKET={host.remote_socket}; "
                "to move it to this coterie, run `coterie leave` there, and delete its data directory"
            )
            raise UserError("it belongs to another coterie", hint)
        is_member = membership is not None and find_member(client, membership.peer) is not None
        peer = membership.peer if membership is not None else ""
        if not is_member:
            contact = find_contact(client, host)
            self._install(is_new=membership is None)
            peer = self._accept_invitation(client, membership, contact)
            self._start()
        elif host.facts["status"] is None:
            self._install(is_new=False)
            self._start()
        self._inspect_result()
        self._finish(client, peer, "was a member" if is_member else "joined")

    def _show(self, state: str) -> None:
        self._progress.show(self._host.destination, state)

    def _install(self, *, is_new: bool) -> None:
        host = self._host
        self._show("installing")
        host.install(self._payload)
        host.call(host_program.link, host.program)
        self._has_service = host.is_system or self._enable_lingering()
        if self._has_service:
            host.run_coterie(*self._service, "--later")
        if host.is_system and not host.facts["is_root"]:
            host.run(["usermod", "--append", "--groups", "coterie", host.facts["user"]], "cannot change its groups")
        if is_new and not host.facts["has_name"]:
            host.run_coterie("config", "set", *self._config, "name", json.dumps(host.name))

    def _enable_lingering(self) -> bool:
        """Return whether a user service would outlast the session."""
        facts = self._host.facts

        def succeeds(*command: str) -> bool:
            return self._host.call(host_program.succeeds, command)

        if not facts["has_systemd"] or not succeeds("systemctl", "--user", "show-environment"):
            return False
        is_enabled = succeeds("test", "-e", f"/var/lib/systemd/linger/{facts['user']}")
        return is_enabled or succeeds("loginctl", "--no-ask-password", "enable-linger")

    def _accept_invitation(self, client: Client, membership: Membership | None, contact: str) -> str:
        """Return the new peer ID. An earlier one was either never admitted, or has been removed."""
        host = self._host
        options = self._options
        self._show("joining")
        if host.facts["status"] is not None:
            host.run_coterie("down", "--socket", host.facts["socket"])
        request = options.build_invitation_request()
        token = client.invite({**request, "valid_s": INVITATION_VALID_S, "contact": contact})["token"]
        replace = () if membership is None else ("--replace",)
        peer: str = json.loads(host.run_coterie("join", "--json", *self._config, *replace, "-", stdin=token))["peer"]
        return peer

    def _start(self) -> None:
        self._show("starting")
        if self._has_service:
            self._host.run_coterie(*self._service)
        else:
            self._host.run_coterie("up", "-d", is_detaching=True)

    def _inspect_result(self) -> None:
        """Note what needs attention, and close the session, whose end could stop the daemon."""
        host = self._host
        facts = host.facts = host.call(host_program.inspect)
        command = host.program = host.call(host_program.locate_command)
        host.close()
        advice = self._report.advice
        status = facts["status"] or {}
        if command != "coterie":
            advice.append(Advice("`coterie` is not on the PATH of SSH", host.format_command(f"{command} status")))
        if facts["is_detached"] and not self._options.is_temporary:
            remedy = f"(crontab -l; echo @reboot {facts['link']} up -d) | crontab -"
            if facts["has_systemd"]:
                remedy = f"sudo loginctl enable-linger $USER && {command} service install --user"
            advice.append(Advice("the daemon does not start at boot", host.format_command(remedy, has_terminal=True)))
        isolation = status.get("isolation") or {}
        if weakness := isolation.get("problem") or isolation.get("loss"):
            advice.append(Advice(weakness, f"there, {isolation['remedy']}"))
        if status.get("version", self._payload.version) != self._payload.version:
            advice.append(Advice(f"it runs release {status['version']}", f"coterie peer upgrade {host.destination}"))

    def _finish(self, client: Client, peer: str, outcome: str) -> None:
        self._report.peer = peer
        self._show("waiting for its daemon")
        member = wait_until_online(client, peer, self._host)
        if self._options.is_server and "server" not in member["roles"]:
            client.post("/v1/members/roles", {"member": peer, "roles": ["server"]})
        is_different = self._options.is_temporary and not member.get("is_temporary")
        if self._options.is_temporary and expand_privileges(self._options.privileges) != member.get("privileges", []):
            is_different = True
        if is_different or not set(map(str.lower, self._options.labels)) <= set(member["labels"]):
            remedy = f"coterie peer remove {peer}, and then add it again"
            self._report.advice.append(Advice("--label, --temporary and --grant apply only to new machines", remedy))
        self._show("running a job")
        proof = run_first_job(client, member)
        name = "" if member["name"] == self._host.destination else f" as {member['name']}"
        self._progress.show(self._host.destination, f"{outcome}{name}, and {proof}", is_ok=True)
