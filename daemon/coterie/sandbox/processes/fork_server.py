"""The fork server that creates job supervisors. Forking is much faster than starting an interpreter.

Descriptor 3 is a SOCK_SEQPACKET socket connected to the runner. Requests are marshaled tuples:

- ("supervise", id, network, cgroup_files, oom_event_files): start a supervisor, which joins the cgroups and sets up the
  `network`, a NetworkPlan or None. Two descriptors are attached: the socket for the supervisor to serve, and a socket
  that is closed when the supervisor and all its descendants are dead.
- ("kill", id): kill an unresponsive supervisor.

A supervisor then waits for its job. Its first request must be ("confine",), with a file that has the other arguments of
`confine`. If those say so, the second must be ("paths",), with a file that has the final SandboxPaths.

There are no replies. A supervisor that cannot confine itself sends ("failed", UNKNOWN, text) and exits.

The fork server is also a child subreaper, so it inherits and kills the descendants of a supervisor that was killed.
When the runner disconnects, the supervisors' sockets close too, and the fork server waits for them and then exits.
"""

import _signal as signal  # see supervisor.py
import _socket as socket
import array
import errno
import marshal
import os
import select
import sys
import time

from coterie.sandbox.network.network_config import NetworkPlan
from coterie.sandbox.network.private_network import PrivateNetwork
from coterie.sandbox.processes.closed_paths import ClosedPaths
from coterie.sandbox.processes.image_root import ImageLayout
from coterie.sandbox.processes.landlock import apply_landlock
from coterie.sandbox.processes.limits import LimitEnforcer
from coterie.sandbox.processes.masking import list_private_paths
from coterie.sandbox.processes.namespaces import SandboxPaths, enter_network, enter_sandbox
from coterie.sandbox.processes.process_table import (
    READ_BYTES,
    UNKNOWN,
    find_owner,
    list_children,
    list_live_processes,
    open_children_file,
    pin_proc,
    try_signal,
)
from coterie.sandbox.processes.shared_memory import isolate_shared_memory
from coterie.sandbox.processes.shifted_root import ShiftedRoot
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
            case ("supervise", id_, network, cgroup_files, oom_event_files):
                control, self._exit_sockets[id_] = array.array("i", ancillary[0][2])
                if network is not None:  # once, instead of in the helper of every job
                    __import__("coterie.sandbox.network.network_helper")
                if (pid := os.fork()) == 0:
                    _supervise(control, network, cgroup_files, oom_event_files)
                self._supervisors[pid] = id_
                os.close(control)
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
        if len(self._exit_sockets) == len(self._supervisors) and not self._stopped and not self._list_orphans():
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


def _supervise(control: int, network: NetworkPlan | None, cgroup_files: list[str], oom_event_files: list[str]) -> None:
    """Run a supervisor in the forked child. Never returns."""
    try:
        os.dup2(control, ENGINE_FD, inheritable=False)
        close_descriptors(ENGINE_FD + 1)
        engine, private_network, shifted_root = socket.socket(fileno=ENGINE_FD), None, None
        try:
            for cgroup_file in cgroup_files:
                with open(cgroup_file, "w") as file:
                    file.write("0")
            if network is not None:
                shifted_root = enter_network(private_network := PrivateNetwork(*network[:-1]), network[-1])
            confinement = marshal.loads(_receive_arguments(engine, "confine"))
            limits = confine(engine, private_network, shifted_root, oom_event_files, *confinement)
            deny_tracing()  # steps run as the same user, and the runner trusts this process's replies
        except OSError as error:
            _report_failure(engine, error)
            return
        prepare_supervision()
        Supervisor(engine, limits, private_network).serve()
    except BaseException as error:  # noqa: BLE001 - a forked child must not return into its parent's code
        sys.excepthook(type(error), error, error.__traceback__)
        os._exit(1)
    finally:
        os._exit(0)


def _report_failure(runner: socket.socket, error: OSError) -> None:
    try:
        runner.send(marshal.dumps(("failed", UNKNOWN, f"{error.strerror or error} ({error.filename})")))
    except (BrokenPipeError, ConnectionResetError):
        return  # the job was cancelled during its set-up, or a spare supervisor was discarded


def _receive_arguments(runner: socket.socket, request: str) -> bytes:
    data, ancillary, _, _ = runner.recvmsg(MESSAGE_BYTES_MAX, socket.CMSG_SPACE(array.array("i").itemsize))
    if not data or marshal.loads(data) != (request,):
        raise OSError(errno.EPROTO, "the files to hide are unknown", request)
    with open(array.array("i", ancillary[0][2])[0], "rb") as file:
        return file.read()


def confine(
    runner: socket.socket,
    private_network: PrivateNetwork | None,
    shifted_root: ShiftedRoot | None,
    oom_event_files: list[str],
    cpus: list[int],
    level: str,
    job_dir: str,
    tmp: str,
    layers_dir: str,
    shown: list[str],
    hidden: list[str],
    overlay_dirs: tuple[str, ...],
    skeleton_dir: str,
    subordinate: tuple[int, ...],
    aliases: tuple[tuple[str, str], ...],
    network: bool,
    devices: tuple[str, ...],
    token_files: tuple[str, ...],
    awaits_paths: bool,
    account: str,
    is_strict: bool,
    image: ImageLayout | None,
    volumes: tuple[tuple[str, bool], ...],
    links: tuple[tuple[str, str], ...],
    allows_setuid: bool,
    project: str,
    closed: ClosedPaths | None,
    limits: tuple[float, int, int, int, int],
) -> LimitEnforcer:
    """Apply the resource limits and enter the sandbox for `level`: "bwrap", "landlock" or "host" (no sandbox).

    All of the job's files are under `job_dir`, including the directory that becomes its /tmp. `layers_dir`,
    `overlay_dirs`, `skeleton_dir` and `aliases` apply only to "bwrap". For `oom_event_files`, `cpus` and
    `limits`, see `LimitEnforcer`. For the remaining arguments, see `Confinement`. Raise OSError on failure.
    """
    os.umask(0o022)  # as on GitHub; the service's stricter umask would end up in packages and container images
    if private_network:
        assert level == "bwrap", "only `enter_sandbox` waits for the network"
        private_network.activate()
    _, memory, processes, disk, files = limits
    enforcer = LimitEnforcer(cpus, memory, processes, disk, files, [job_dir], oom_event_files)
    layers: list[int] = []
    private = list_private_paths(skeleton_dir) if is_strict else ()
    hidden = [*hidden, project] if project else hidden
    writable = tuple(path for path, is_writable in volumes if is_writable)

    def read_paths() -> SandboxPaths:
        paths: SandboxPaths = tuple(shown), aliases, devices, token_files
        if awaits_paths:
            paths = marshal.loads(_receive_arguments(runner, "paths"))
        return (*paths[0], *dict(volumes)), *paths[1:3], (*paths[3], *private)

    match level:
        case "bwrap":
            layers_fd = enter_sandbox(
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
                read_paths=read_paths,
                allows_setuid=allows_setuid and not is_strict,
                account=account,
                layers_dir=layers_dir,
                shifted_root=shifted_root,
                image=image,
                writable=writable,
                links=links,
                project=project,
                closed=closed,
            )
            layers.append(layers_fd)
            pin_proc()
        case "landlock":
            isolate_shared_memory(memory)
            readable, _, nodes, masked = read_paths()
            apply_landlock([job_dir, *writable, *nodes], list(readable), hidden, masked)
        case "host":
            pass
        case _:
            raise ValueError(f"unknown isolation level: {level}")
    enforcer.apply(
        has_user_namespace=level == "bwrap" and os.geteuid() != 0,
        hidden_directories=layers,
        writes_volume=bool(writable),
    )
    return enforcer
