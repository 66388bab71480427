"""The fork server that creates job supervisors. Forking is much faster than starting an interpreter.

Descriptor 3 is a SOCK_SEQPACKET socket connected to the runner. Requests are marshaled tuples:

- ("supervise", id, network): start a supervisor. `network` is a NetworkPlan or None. Three descriptors are attached:
  the socket for the supervisor to serve, a file with the other arguments of `confine`, and a socket that is closed when
  the supervisor and all its descendants are dead.
- ("prepare", network): fork a spare supervisor, which sets up this network and waits for a "supervise" with the same.
- ("kill", id): kill an unresponsive supervisor.

If its arguments say so, a supervisor's first request must be ("hide",), with a file that lists more token files.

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

from coterie.sandbox.processes.landlock import apply_landlock
from coterie.sandbox.processes.limits import LimitEnforcer
from coterie.sandbox.processes.masking import list_private_paths
from coterie.sandbox.processes.namespaces import create_shifted_root, enter_network, enter_sandbox
from coterie.sandbox.processes.network_config import NetworkPlan
from coterie.sandbox.processes.private_network import PrivateNetwork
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
        self._spare: tuple[NetworkPlan | None, int, socket.socket] | None = None
        """The network, the PID and the socket of a supervisor that has no job yet."""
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
                self._discard_spare()
                disconnected_at = time.monotonic()
            if disconnected_at and time.monotonic() > disconnected_at + HANG_UP_S_MAX:
                for pid in self._supervisors:
                    try_signal(pid, signal.SIGKILL)
                if time.monotonic() > disconnected_at + 2 * HANG_UP_S_MAX:
                    return  # the remaining processes are stuck in the kernel
            self._kill_orphans()

    def _serve_request(self) -> bool:
        ancillary_size = socket.CMSG_SPACE(3 * array.array("i").itemsize)
        try:
            data, ancillary, _, _ = self._runner.recvmsg(MESSAGE_BYTES_MAX, ancillary_size, socket.MSG_CMSG_CLOEXEC)
        except ConnectionResetError:
            data, ancillary = b"", []
        if not data:
            return False
        match marshal.loads(data):
            case ("supervise", id_, network):
                control, arguments, self._exit_sockets[id_] = array.array("i", ancillary[0][2])
                self._supervisors[self._start_supervisor(network, control, arguments)] = id_
                os.close(control)
                os.close(arguments)
            case ("prepare", network):
                if self._spare is None or self._spare[0] != network:
                    self._discard_spare()
                    self._spare = (network, *_fork_supervisor(network))
            case ("kill", id_):
                for pid in [pid for pid, supervisor_id in self._supervisors.items() if supervisor_id == id_]:
                    try_signal(pid, signal.SIGKILL)
            case request:
                raise ValueError(f"unknown request: {request!r}")
        return True

    def _start_supervisor(self, network: NetworkPlan | None, control: int, arguments: int) -> int:
        """Give a job to the spare supervisor if its network matches, or else to a new one. Return its PID."""
        if self._spare is not None and self._spare[0] == network:
            (_, pid, channel), self._spare = self._spare, None
        else:
            pid, channel = _fork_supervisor(network)
        rights = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", [control, arguments]))]
        try:
            channel.sendmsg([b"job"], rights)
        except (BrokenPipeError, ConnectionResetError):
            return pid  # it was killed, which the runner notices when `control` is closed
        finally:
            channel.close()
        return pid

    def _discard_spare(self) -> None:
        if self._spare is not None:
            (_, pid, channel), self._spare = self._spare, None
            channel.close()
            try_signal(pid, signal.SIGKILL)  # its helpers exit with it

    def _list_known(self) -> list[int]:
        return [*self._supervisors, *([self._spare[1]] if self._spare else [])]

    def _reap(self) -> None:
        try:
            while (dead := os.waitpid(-1, os.WNOHANG)[0]) != 0:
                self._supervisors.pop(dead, None)
                if self._spare is not None and self._spare[1] == dead:
                    self._spare[2].close()
                    self._spare = None
        except ChildProcessError:
            return  # no children remain

    def _list_orphans(self) -> list[int]:
        return [pid for pid in list_children(self._children) if pid not in self._list_known()]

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
            owners = dict.fromkeys(self._list_known(), _SUPERVISED)
            orphans = {pid for pid in parents if find_owner(pid, parents, owners) == UNKNOWN}
            for pid in orphans:
                try_signal(pid, signal.SIGKILL if pid in self._stopped else signal.SIGSTOP)
        self._stopped = orphans
        if not orphans:
            for id_ in self._exit_sockets.keys() - self._supervisors.values():
                os.close(self._exit_sockets.pop(id_))


def _fork_supervisor(network: NetworkPlan | None) -> tuple[int, socket.socket]:
    """Return the PID of a new supervisor, and the socket on which it expects its job."""
    if network is not None:  # once, instead of in the helper of every job
        __import__("coterie.sandbox.processes.network_helper")
    channel, child_channel = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    if (pid := os.fork()) == 0:
        _supervise(child_channel.detach(), network)
    child_channel.close()
    return pid, channel


def _supervise(channel: int, network: NetworkPlan | None) -> None:
    """Run a supervisor in the forked child. Never returns."""
    try:
        os.dup2(channel, ENGINE_FD, inheritable=False)
        close_descriptors(ENGINE_FD + 1)
        engine, private_network, shifted_root, failure = socket.socket(fileno=ENGINE_FD), None, None, None
        try:
            if network is not None:
                enter_network(private_network := PrivateNetwork(*network[:-1]), network[-1])
                shifted_root = create_shifted_root(network[-1])
        except OSError as error:
            failure = error
        data, ancillary, _, _ = engine.recvmsg(MESSAGE_BYTES_MAX, socket.CMSG_SPACE(2 * array.array("i").itemsize))
        if not data:
            return
        control, arguments = array.array("i", ancillary[0][2])
        with open(arguments, "rb") as file:
            confinement = marshal.loads(file.read())
        os.dup2(control, ENGINE_FD, inheritable=False)
        os.close(control)
        try:
            if failure is not None:
                raise failure
            limits = confine(engine, private_network, shifted_root, *confinement)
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
        return  # the job was cancelled during its set-up


def _receive_token_files(runner: socket.socket) -> tuple[str, ...]:
    data, ancillary, _, _ = runner.recvmsg(MESSAGE_BYTES_MAX, socket.CMSG_SPACE(array.array("i").itemsize))
    if not data or marshal.loads(data) != ("hide",):
        raise OSError(errno.EPROTO, "the files to hide are unknown", "token files")
    with open(array.array("i", ancillary[0][2])[0], "rb") as file:
        return tuple(marshal.loads(file.read()))


def confine(
    runner: socket.socket,
    private_network: PrivateNetwork | None,
    shifted_root: ShiftedRoot | None,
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
    cgroup_files: list[str],
    oom_event_files: list[str],
    devices: tuple[str, ...],
    token_files: tuple[str, ...],
    awaits_token_files: bool,
    account: str,
    is_strict: bool,
    limits: tuple[float, int, int, int, int],
) -> LimitEnforcer:
    """Apply the resource limits and enter the sandbox for `level`: "bwrap", "landlock" or "host" (no sandbox).

    All of the job's files are under `job_dir`, including the directory that becomes its /tmp. `layers_dir`,
    `overlay_dirs`, `skeleton_dir` and `aliases` apply only to "bwrap". `cgroup_files` are the `cgroup.procs` files to
    join. For `oom_event_files` and `limits`, see `LimitEnforcer`. `devices` are additional device nodes that the job
    may open. For the remaining arguments, see `Confinement`. Raise OSError on failure.
    """
    os.umask(0o022)  # as on GitHub; the service's stricter umask would end up in packages and container images
    if private_network:
        assert level == "bwrap", "only `enter_sandbox` waits for the network and the cgroups"
        private_network.activate(cgroup_files)
    else:
        for cgroup_file in cgroup_files:
            with open(cgroup_file, "w") as file:
                file.write("0")
    _, memory, *_ = limits
    enforcer = LimitEnforcer(*limits, [job_dir], oom_event_files)
    layers: list[int] = []
    private = list_private_paths(skeleton_dir) if is_strict else ()

    def list_masked() -> tuple[str, ...]:
        return (*token_files, *private, *(_receive_token_files(runner) if awaits_token_files else ()))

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
                aliases,
                devices,
                list_masked,
                allows_setuid=not is_strict,
                account=account,
                layers_dir=layers_dir,
                shifted_root=shifted_root,
            )
            layers.append(layers_fd)
            pin_proc()
        case "landlock":
            isolate_shared_memory(memory)
            apply_landlock([job_dir, *devices], shown, hidden, list_masked())
        case "host":
            pass
        case _:
            raise ValueError(f"unknown isolation level: {level}")
    enforcer.apply(has_user_namespace=level == "bwrap" and os.geteuid() != 0, hidden_directories=layers)
    return enforcer
