"""The process from which the supervisors of jobs are forked: a fork costs a fraction of what an interpreter costs.

A SOCK_SEQPACKET socket to the runner is descriptor 3. Requests are marshalled tuples:
  ("supervise", id, confinement)  with two sockets: the one that the new supervisor is to serve, and one that is closed
                                  when it and all that it supervised are dead. `confinement` is what `confine` takes
  ("kill", id)                    a supervisor that does not answer
There are no answers; but a supervisor that cannot confine itself says ("failed", UNKNOWN, text), and ends.

It is a child subreaper too, so that it gets what a supervisor leaves behind that was killed, and kills that. When the
runner hangs up it waits for the supervisors, whose own sockets have closed then, and ends.
"""

import _signal as signal  # see supervisor.py
import _socket as socket
import array
import marshal
import os
import select
import sys
import time
from collections.abc import Callable

from coterie.sandbox.processes.landlock import keep_from_abstract_sockets, lock_in
from coterie.sandbox.processes.limits import LimitKeeper
from coterie.sandbox.processes.own_network import NetworkGateway
from coterie.sandbox.processes.process_table import (
    READ_BYTES,
    UNKNOWN,
    children_file,
    children_of_ours,
    living,
    owner_of,
    send,
)
from coterie.sandbox.processes.shared_memory import keep_apart
from coterie.sandbox.processes.supervisor import (
    ENGINE,
    KILL_POLL_MS,
    KILL_S_MAX,
    MESSAGE_BYTES_MAX,
    Supervisor,
    take_charge,
)
from coterie.sandbox.processes.system_calls import DESCRIPTOR_MAX, deny_tracing, open_deaths
from coterie.sandbox.processes.walls import wall_in

HANG_UP_S_MAX = 2 * KILL_S_MAX
"""The time for supervisors to end by themselves after the runner is gone."""
_SUPERVISED = 1  # the owner of what descends from a supervisor


def main() -> None:
    """Serves one runner until it hangs up."""
    os.set_inheritable(ENGINE, False)
    os.closerange(ENGINE + 1, DESCRIPTOR_MAX)
    take_charge()
    Foreman(socket.socket(fileno=ENGINE)).serve()


class Foreman:
    """Its children are supervisors, by pid, and orphans of supervisors that were killed."""

    def __init__(self, runner: socket.socket) -> None:
        self._runner = runner
        self._supervisors: dict[int, int] = {}
        self._ends: dict[int, int] = {}
        """The sockets to be closed, of supervisors that live, and of those whose orphans are still being killed."""
        self._children = children_file()
        self._stopped: set[int] = set()
        self._killing_since = 0.0

    def serve(self) -> None:
        """Forks and reaps until the runner's end closes and nothing is left."""
        deaths = open_deaths()
        poll = select.poll()
        poll.register(ENGINE, select.POLLIN)
        poll.register(deaths, select.POLLIN)
        hung_up = 0.0
        while not hung_up or self._supervisors or self._orphans():
            ready = [descriptor for descriptor, _ in poll.poll(KILL_POLL_MS if self._stopped or hung_up else None)]
            if deaths in ready:
                os.read(deaths, READ_BYTES)
                self._reap()
            if ENGINE in ready and not self._serve_request():
                poll.unregister(ENGINE)
                hung_up = time.monotonic()
            if hung_up and time.monotonic() > hung_up + HANG_UP_S_MAX:
                for pid in self._supervisors:
                    send(pid, signal.SIGKILL)
                if time.monotonic() > hung_up + 2 * HANG_UP_S_MAX:
                    return  # what cannot be killed hangs in the kernel
            self._kill_orphans()

    def _serve_request(self) -> bool:
        room = socket.CMSG_SPACE(2 * array.array("i").itemsize)
        try:
            data, ancillary, _, _ = self._runner.recvmsg(MESSAGE_BYTES_MAX, room, socket.MSG_CMSG_CLOEXEC)
        except ConnectionResetError:
            data, ancillary = b"", []
        if not data:
            return False
        match marshal.loads(data):
            case ("supervise", id_, confinement):
                control, end = array.array("i", ancillary[0][2])
                pid = os.fork()
                if pid == 0:
                    _supervise(control, lambda: confine(*confinement))
                os.close(control)
                self._supervisors[pid] = id_
                self._ends[id_] = end
            case ("kill", id_):
                for pid in [pid for pid, each in self._supervisors.items() if each == id_]:
                    send(pid, signal.SIGKILL)
            case request:
                raise ValueError(f"no such request: {request!r}")
        return True

    def _reap(self) -> None:
        try:
            while (dead := os.waitpid(-1, os.WNOHANG)[0]) != 0:
                self._supervisors.pop(dead, None)
        except ChildProcessError:
            return  # none is left

    def _orphans(self) -> list[int]:
        return [pid for pid in children_of_ours(self._children) if pid not in self._supervisors]

    def _kill_orphans(self) -> None:
        """Kills once; then tells of those whose supervisors are gone if nothing is left of them.

        What is stopped cannot fork: the next round kills it. Bounded, since what hangs in the kernel stays.
        """
        if len(self._ends) == len(self._supervisors) and not self._stopped:
            return
        found: set[int] = set()
        if not self._stopped:
            self._killing_since = time.monotonic()
        if self._orphans() and time.monotonic() < self._killing_since + KILL_S_MAX:
            parents = {pid: state[0] for pid, state in living().items()}
            owners = dict.fromkeys(self._supervisors, _SUPERVISED)
            found = {pid for pid in parents if owner_of(pid, parents, owners) == UNKNOWN}
            for pid in found:
                send(pid, signal.SIGKILL if pid in self._stopped else signal.SIGSTOP)
        self._stopped = found
        if not found:
            for id_ in self._ends.keys() - self._supervisors.values():
                os.close(self._ends.pop(id_))


def _supervise(control: int, confine_it: Callable[[], tuple[LimitKeeper, NetworkGateway | None]]) -> None:
    """The work of a fork, until it ends."""
    try:
        os.dup2(control, ENGINE, inheritable=False)
        os.closerange(ENGINE + 1, DESCRIPTOR_MAX)
        engine = socket.socket(fileno=ENGINE)
        try:
            limits, gateway = confine_it()
            deny_tracing()  # steps are of the same user, and the runner believes what it is told here
        except OSError as error:
            engine.send(marshal.dumps(("failed", UNKNOWN, f"{error.strerror or error} ({error.filename})")))
            return
        take_charge()
        Supervisor(engine, limits, gateway).serve()
    except BaseException as error:  # noqa: BLE001 - a fork must not go on as its parent
        sys.excepthook(type(error), error, error.__traceback__)
        os._exit(1)
    finally:
        os._exit(0)


def confine(
    level: str,
    folder: str,
    tmp: str,
    shown: list[str],
    hidden: list[str],
    layered: tuple[str, ...],
    owned: str,
    subordinate: tuple[int, ...],
    network: bool,
    gateway: str | None,
    groups: list[str],
    events: list[str],
    limits: tuple[float, int, int, int, int],
) -> tuple[LimitKeeper, NetworkGateway | None]:
    """Goes on within limits, and behind the walls of a level: "bwrap", "landlock", or "host", which has none.

    Everything of the job is below `folder`, with what becomes its /tmp. `layered` and `owned` are for "bwrap". `groups`
    are the `cgroup.procs` of control groups to join; for `events` and `limits` see `LimitKeeper`. `gateway` is the
    program that connects a network of the job's own; None: that of the machine. Raises OSError.
    """
    for group in groups:
        with open(group, "w") as file:
            file.write("0")
    _, memory, *_ = limits
    kept = LimitKeeper(*limits, [folder], events)
    way_out = NetworkGateway(gateway, shown, hidden) if gateway and network else None
    match level:
        case "bwrap":
            wall_in(folder, tmp, shown, hidden, network, memory, way_out, layered, owned, subordinate)
            keep_from_abstract_sockets()
        case "landlock":
            keep_apart(memory)
            lock_in([folder], shown, hidden)
        case "host":
            pass
        case _:
            raise ValueError(f"no such level: {level}")
    kept.apply(has_own_users=level == "bwrap" and os.geteuid() != 0)
    return kept, way_out
