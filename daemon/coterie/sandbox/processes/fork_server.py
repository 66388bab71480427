"""The fork server that creates job supervisors. Forking is much faster than starting an interpreter.

Descriptor 3 is a SOCK_SEQPACKET socket connected to the runner. Requests are marshaled tuples:

- ("supervise", id, confinement): fork a supervisor. `confinement` holds the arguments of `confine`. Two sockets are
  attached: one for the supervisor to serve, and one that is closed when the supervisor and all its descendants are
  dead.
- ("kill", id): kill an unresponsive supervisor.

There are no replies. A supervisor that cannot confine itself sends ("failed", UNKNOWN, text) and exits.

The fork server is also a child subreaper, so it inherits and kills the descendants of a supervisor that was killed.
When the runner disconnects, the supervisors' sockets close too, and the fork server waits for them and then exits.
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

from coterie.sandbox.processes.landlock import apply_landlock, scope_abstract_sockets
from coterie.sandbox.processes.limits import LimitEnforcer
from coterie.sandbox.processes.masking import list_private_paths
from coterie.sandbox.processes.namespaces import enter_sandbox
from coterie.sandbox.processes.network_config import Destination
from coterie.sandbox.processes.private_network import PrivateNetwork
from coterie.sandbox.processes.process_table import (
    READ_BYTES,
    UNKNOWN,
    find_owner,
    list_children,
    list_live_processes,
    open_children_file,
    try_signal,
)
from coterie.sandbox.processes.shared_memory import isolate_shared_memory
from coterie.sandbox.processes.supervisor import (
    ENGINE_FD,
    KILL_POLL_MS,
    KILL_S_MAX,
    MESSAGE_BYTES_MAX,
    Supervisor,
    prepare_supervision,
)
from coterie.sandbox.processes.system_calls import close_descriptors, deny_tracing, open_sigchld_fd

HANG_UP_S_MAX = 2 * KILL_S_MAX
"""How long supervisors have to exit on their own after the runner disconnects."""
_SUPERVISED = 1  # the owner ID for descendants of a live supervisor


def main() -> None:
    """Serve one runner until it disconnects."""
    os.set_inheritable(ENGINE_FD, False)
    close_descriptors(ENGINE_FD + 1)
    prepare_supervision()
    ForkServer(socket.socket(fileno=ENGINE_FD)).serve()
    os._exit(0)  # the runner is waiting, and there is nothing to flush


class ForkServer:
    """The fork server. Its children are supervisors and the orphans of supervisors that were killed."""

    def __init__(self, runner: socket.socket) -> None:
        self._runner = runner
        self._supervisors: dict[int, int] = {}
        self._exit_sockets: dict[int, int] = {}
        """The exit sockets of supervisors that are running or whose orphans are still being killed, by ID."""
        self._children = open_children_file()
        self._stopped: set[int] = set()
        self._killing_since = 0.0

    def serve(self) -> None:
        """Fork and reap children until the runner has disconnected and no child remains."""
        sigchld_fd = open_sigchld_fd()
        poll = select.poll()
        poll.register(ENGINE_FD, select.POLLIN)
        poll.register(sigchld_fd, select.POLLIN)
        disconnected_at = 0.0
        while not disconnected_at or self._supervisors or self._list_orphans():
            ready = [
                descriptor for descriptor, _ in poll.poll(KILL_POLL_MS if self._stopped or disconnected_at else None)
            ]
            if sigchld_fd in ready:
                os.read(sigchld_fd, READ_BYTES)
                self._reap()
            if ENGINE_FD in ready and not self._serve_request():
                poll.unregister(ENGINE_FD)
                disconnected_at = time.monotonic()
            if disconnected_at and time.monotonic() > disconnected_at + HANG_UP_S_MAX:
                for pid in self._supervisors:
                    try_signal(pid, signal.SIGKILL)
                if time.monotonic() > disconnected_at + 2 * HANG_UP_S_MAX:
                    return  # the remaining processes are stuck in the kernel
            self._kill_orphans()

    def _serve_request(self) -> bool:
        ancillary_size = socket.CMSG_SPACE(2 * array.array("i").itemsize)
        try:
            data, ancillary, _, _ = self._runner.recvmsg(MESSAGE_BYTES_MAX, ancillary_size, socket.MSG_CMSG_CLOEXEC)
        except ConnectionResetError:
            data, ancillary = b"", []
        if not data:
            return False
        match marshal.loads(data):
            case ("supervise", id_, confinement):
                control, exit_socket = array.array("i", ancillary[0][2])
                pid = os.fork()
                if pid == 0:
                    _supervise(control, lambda: confine(*confinement))
                os.close(control)
                self._supervisors[pid] = id_
                self._exit_sockets[id_] = exit_socket
            case ("kill", id_):
                for pid in [pid for pid, supervisor_id in self._supervisors.items() if supervisor_id == id_]:
                    try_signal(pid, signal.SIGKILL)
            case request:
                raise ValueError(f"unknown request: {request!r}")
        return True

    def _reap(self) -> None:
        try:
            while (dead := os.waitpid(-1, os.WNOHANG)[0]) != 0:
                self._supervisors.pop(dead, None)
        except ChildProcessError:
            return  # no children remain

    def _list_orphans(self) -> list[int]:
        return [pid for pid in list_children(self._children) if pid not in self._supervisors]

    def _kill_orphans(self) -> None:
        """Run one round of killing orphans. When none remain, close the exit sockets of the dead supervisors.

        Each process is first stopped, so that it cannot fork, and killed in the next round. The rounds have a timeout,
        because a process that is stuck in the kernel cannot be killed.
        """
        if len(self._exit_sockets) == len(self._supervisors) and not self._stopped:
            return
        orphans: set[int] = set()
        if not self._stopped:
            self._killing_since = time.monotonic()
        if self._list_orphans() and time.monotonic() < self._killing_since + KILL_S_MAX:
            parents = {pid: state[0] for pid, state in list_live_processes().items()}
            owners = dict.fromkeys(self._supervisors, _SUPERVISED)
            orphans = {pid for pid in parents if find_owner(pid, parents, owners) == UNKNOWN}
            for pid in orphans:
                try_signal(pid, signal.SIGKILL if pid in self._stopped else signal.SIGSTOP)
        self._stopped = orphans
        if not orphans:
            for id_ in self._exit_sockets.keys() - self._supervisors.values():
                os.close(self._exit_sockets.pop(id_))


def _supervise(control: int, apply_confinement: Callable[[], tuple[LimitEnforcer, PrivateNetwork | None]]) -> None:
    """Run a supervisor in the forked child. Never returns."""
    try:
        os.dup2(control, ENGINE_FD, inheritable=False)
        close_descriptors(ENGINE_FD + 1)
        engine = socket.socket(fileno=ENGINE_FD)
        try:
            limits, private_network = apply_confinement()
            deny_tracing()  # steps run as the same user, and the runner trusts this process's replies
        except OSError as error:
            engine.send(marshal.dumps(("failed", UNKNOWN, f"{error.strerror or error} ({error.filename})")))
            return
        prepare_supervision()
        Supervisor(engine, limits, private_network).serve()
    except BaseException as error:  # noqa: BLE001 - a forked child must not return into its parent's code
        sys.excepthook(type(error), error, error.__traceback__)
        os._exit(1)
    finally:
        os._exit(0)


def confine(
    level: str,
    job_dir: str,
    tmp: str,
    shown: list[str],
    hidden: list[str],
    overlay_dirs: tuple[str, ...],
    skeleton_dir: str,
    subordinate: tuple[int, ...],
    aliases: tuple[tuple[str, str], ...],
    network: bool,
    slirp_program: str | None,
    cgroup_files: list[str],
    oom_event_files: list[str],
    devices: tuple[str, ...],
    token_files: tuple[str, ...],
    is_strict: bool,
    firewall_program: str | None,
    reachable: tuple[Destination, ...],
    limits: tuple[float, int, int, int, int],
) -> tuple[LimitEnforcer, PrivateNetwork | None]:
    """Apply the resource limits and enter the sandbox for `level`: "bwrap", "landlock" or "host" (no sandbox).

    All of the job's files are under `job_dir`, including the directory that becomes its /tmp. `overlay_dirs`,
    `skeleton_dir` and `aliases` apply only to "bwrap". `cgroup_files` are the `cgroup.procs` files to join. For
    `oom_event_files` and `limits`, see `LimitEnforcer`. `slirp_program` connects the job's private network, or is None
    to use the host's network. `devices` are additional device nodes that the job may open. For the remaining
    arguments, see `Confinement`. Raise OSError on failure.
    """
    os.umask(0o022)  # as on GitHub; the service's stricter umask would end up in packages and container images
    for cgroup_file in cgroup_files:
        with open(cgroup_file, "w") as file:
            file.write("0")
    _, memory, *_ = limits
    enforcer = LimitEnforcer(*limits, [job_dir], oom_event_files)
    firewall = None if firewall_program is None else (firewall_program, reachable)
    private_network = PrivateNetwork(slirp_program, shown, hidden, firewall) if slirp_program and network else None
    match level:
        case "bwrap":
            enter_sandbox(
                job_dir,
                tmp,
                shown,
                hidden,
                network,
                memory,
                private_network,
                overlay_dirs,
                skeleton_dir,
                subordinate,
                aliases,
                devices,
                (*token_files, *(list_private_paths() if is_strict else ())),
            )
            scope_abstract_sockets()
        case "landlock":
            isolate_shared_memory(memory)
            apply_landlock([job_dir, *devices], shown, hidden, token_files)
        case "host":
            pass
        case _:
            raise ValueError(f"unknown isolation level: {level}")
    enforcer.apply(has_user_namespace=level == "bwrap" and os.geteuid() != 0)
    return enforcer, private_network
