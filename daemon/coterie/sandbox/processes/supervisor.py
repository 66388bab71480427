"""The supervisor process, which starts commands for an engine and ensures that no descendant escapes.

The "engine" is either the workflow engine or the runner of one job. Descriptor 3 is a SOCK_SEQPACKET socket connected
to it. The supervisor is a child subreaper (prctl(2)), so a process that double-forks or calls setsid is reparented to
it and not to init. When the socket closes for any reason, including SIGKILL of the engine, the supervisor kills all its
descendants and exits.

Messages are marshaled tuples, which is safe because both ends use the same interpreter. The engine assigns the command
IDs. Requests:

- ("spawn", id, roles, argv, env, cwd): start a command. One descriptor is attached per letter of `roles`: i, o, e and c
  become the child's descriptors 0, 1, 2 and 3, and m becomes both 1 and 2. Missing standard streams are /dev/null.
  The role t is a socket that holds a `struct winsize`. The command then runs on a new pseudo-terminal of that size,
  whose master side is sent back through the socket.
- ("spec", roles): like "spawn", for a request that is too large. The other fields are in the last descriptor's file.
- ("signal", id, number): signal a command's process group.
- ("terminate", id): send one SIGTERM to each process in a command's session. See `termination.py`.
- ("probe", id, command_id): ask whether a command's session has any process.
- ("kill", id): kill all of a command's processes, or those of every command if `id` is ALL.
- ("open", id, port, job_port): forward `job_port` in the job's private network to `port` on the host's 127.0.0.1.
- ("suspend", id): take one step toward stopping all processes. ("resume",) lets them continue.

Replies:

- ("failed", id, text), ("killed", id, count), ("opened", id) and ("probed", id, has_processes).
- ("suspending", id), or ("suspended", id, mapped_files) once all processes are stopped. See `suspension.py`.
- ("exited", id, status, has_leftovers): `status` is from waitpid(2). If `has_leftovers` is true, the command left
  processes running, and the engine must request a kill.
- ("used", ALL, cpu_ms, peak_memory): the resources that a job's processes used since the previous report. It precedes
  "exited".
- ("limited", ALL, text): the job exceeded a limit. All commands then exit, followed by ("killed", ALL, count).

This module may only import the standard library: it runs with -I -S, and each import adds a millisecond to startup.
"""

# Avoid the enums in `signal` and `socket`, which take as long to import as the interpreter takes to start.
import _signal as signal
import _socket as socket
import array
import errno
import fcntl
import gc
import marshal
import math
import os
import resource
import select
import time

from coterie.sandbox.network.private_network import PrivateNetwork
from coterie.sandbox.processes.limits import POLL_INTERVAL_S, LimitEnforcer
from coterie.sandbox.processes.process_calls import spawn_session
from coterie.sandbox.processes.process_table import (
    READ_BYTES,
    UNKNOWN,
    find_owner,
    is_group_alive,
    list_children,
    list_live_processes,
    list_session,
    open_children_file,
    read_process_state,
    read_tracked_command,
    try_signal,
)
from coterie.sandbox.processes.suspension import Suspension
from coterie.sandbox.processes.system_calls import become_subreaper, close_descriptors, open_sigchld_fd
from coterie.sandbox.processes.termination import terminate_session

MESSAGE_BYTES_MAX = 64 * 1024
DESCRIPTORS_MAX = 5
ENGINE_FD = 3
CHANNEL_FD = 3  # the channel's descriptor number in the child
ALL = -1
KILL_S_MAX = 2.0
KILL_POLL_MS = 5
_TIOCSWINSZ, _WINSIZE_BYTES = 0x5414, 8  # see ioctl_tty(2)
_DESCRIPTOR_ROLES = {0: "i", 1: "om", 2: "em", CHANNEL_FD: "c"}  # the roles that can supply each descriptor
TEXT_BYTES_MAX = 128 * 1024  # per argument or variable: MAX_ARG_STRLEN in execve(2)
_IGNORED_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGPIPE)
# Reset every signal disposition that the engine inherited. For example, a shell's background jobs ignore SIGINT and
# SIGQUIT.
_RESET_SIGNALS = sorted(signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP})


def main() -> None:
    """Serve one engine until it disconnects."""
    os.set_inheritable(ENGINE_FD, False)
    close_descriptors(ENGINE_FD + 1)  # descriptors leaked by the host program
    prepare_supervision()
    Supervisor(socket.socket(fileno=ENGINE_FD)).serve()


def prepare_supervision() -> None:
    """Make this process a child subreaper that ignores termination signals and writes no core dumps."""
    become_subreaper()
    for number in _IGNORED_SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    resource.setrlimit(resource.RLIMIT_CORE, (0, resource.getrlimit(resource.RLIMIT_CORE)[1]))
    gc.disable()  # this code creates no reference cycles


class Supervisor:
    """The supervisor of one engine's commands and of the orphans that they leave behind."""

    def __init__(
        self, engine: socket.socket, limits: LimitEnforcer | None = None, private_network: PrivateNetwork | None = None
    ) -> None:
        self._engine = engine
        self._limits = limits
        self._private_network = private_network
        self._next_poll_at = math.inf
        self._pids: dict[int, int] = {}  # command ID -> PID, while it runs or has leftovers
        self._leaders: dict[int, int] = {}  # PID -> command ID, for running commands
        self._orphans: dict[int, int] = {}  # PID of an adopted child -> ID of the command that started it
        self._killing: dict[int, tuple[float, set[int]]] = {}
        self._children = open_children_file()
        self._suspension = Suspension()
        self._cpu_s = 0.0
        self._largest_process_bytes = 0

    def serve(self) -> None:
        """Handle requests and reap children until the engine disconnects, then kill all remaining processes."""
        sigchld_fd = open_sigchld_fd()
        poll = select.poll()
        poll.register(ENGINE_FD, select.POLLIN)
        poll.register(sigchld_fd, select.POLLIN)
        try:
            while True:
                ready = [descriptor for descriptor, _ in poll.poll(self._get_poll_timeout_ms())]
                if sigchld_fd in ready:
                    os.read(sigchld_fd, READ_BYTES)
                    self._reap()
                if ENGINE_FD in ready and not self._serve_request():
                    return
                if self._limits is not None and time.monotonic() >= self._next_poll_at:
                    self._next_poll_at = time.monotonic() + POLL_INTERVAL_S
                    self._enforce(self._limits.check_limits())
                if self._killing:
                    self._kill_round()
        except (BrokenPipeError, ConnectionResetError):
            return  # the engine has exited
        finally:
            self._kill_everything()

    def _get_poll_timeout_ms(self) -> float | None:
        if self._killing:
            return KILL_POLL_MS
        if self._limits is None or not self._pids:
            self._next_poll_at = math.inf
            return None
        if self._next_poll_at == math.inf:
            self._next_poll_at = time.monotonic() + POLL_INTERVAL_S
        return max(0.0, self._next_poll_at - time.monotonic()) * 1000

    def _enforce(self, reason: str) -> None:
        """Start killing all processes if `reason` describes an exceeded limit."""
        if reason and ALL not in self._killing:
            self._reply(("limited", ALL, reason))
            self._killing[ALL] = time.monotonic() + KILL_S_MAX, set()

    def _serve_request(self) -> bool:
        ancillary_size = socket.CMSG_SPACE(DESCRIPTORS_MAX * array.array("i").itemsize)
        data, ancillary, _, _ = self._engine.recvmsg(MESSAGE_BYTES_MAX, ancillary_size, socket.MSG_CMSG_CLOEXEC)
        if not data:
            return False
        request = marshal.loads(data)
        descriptors = array.array("i", ancillary[0][2] if ancillary else b"")
        try:
            match request:
                case ("spawn", id_, roles, argv, env, cwd):
                    self._spawn(id_, dict(zip(roles, descriptors, strict=True)), argv, env, cwd)
                case ("spec", roles):
                    with open(descriptors.pop(), "rb") as file:
                        file.seek(0)
                        id_, argv, env, cwd = marshal.load(file)
                    self._spawn(id_, dict(zip(roles, descriptors, strict=True)), argv, env, cwd)
                case ("signal", id_, number):
                    self._signal(id_, number)
                case ("terminate", id_):
                    self._terminate(id_)
                case ("probe", id_, command_id):
                    self._probe(id_, command_id)
                case ("kill", id_):
                    self._killing[id_] = time.monotonic() + KILL_S_MAX, set()
                case ("open", id_, port, job_port):
                    self._open_port(id_, port, job_port)
                case ("suspend", id_):
                    self._suspend(id_)
                case ("resume",):
                    self._suspension.end()
                case _:
                    raise ValueError(f"unknown request: {request!r}")
        finally:
            for descriptor in descriptors:
                os.close(descriptor)
        return True

    def _spawn(self, id_: int, descriptors: dict[str, int], argv: list[str], env: dict[str, str], cwd: str) -> None:
        actions = [
            _build_file_action(number, roles, descriptors)
            for number, roles in _DESCRIPTOR_ROLES.items()
            if number != CHANNEL_FD or "c" in descriptors
        ]
        try:
            os.chdir(cwd)
        except (OSError, ValueError) as error:
            cause = error.strerror if isinstance(error, OSError) else error
            text = f"An error occurred trying to start process '{argv[0]}' with working directory '{cwd}'. {cause}"
            self._reply(("failed", id_, text))
            return
        try:
            if "t" in descriptors:
                pid = _spawn_on_terminal(argv, env, descriptors["t"])
            else:
                pid = spawn_session(argv, env, actions, _RESET_SIGNALS)
        except (OSError, ValueError) as error:  # ValueError: a NUL in a string, or `=` in a variable name
            too_long = isinstance(error, OSError) and error.errno == errno.E2BIG
            self._reply(("failed", id_, _explain_e2big(argv, env) if too_long else str(error)))
        else:
            self._pids[id_] = pid
            self._leaders[pid] = id_
        finally:
            os.chdir("/")  # do not hold a reference to the workspace

    def _signal(self, id_: int, number: int) -> None:
        if (pid := self._pids.get(id_)) is not None:
            try_signal(-pid, number)

    def _terminate(self, id_: int) -> None:
        if id_ in self._pids:
            terminate_session(self._pids[id_])

    def _probe(self, id_: int, command_id: int) -> None:
        has_processes = command_id in self._pids and bool(list_session(self._pids[command_id]))
        self._reply(("probed", id_, has_processes))

    def _suspend(self, id_: int) -> None:
        if self._suspension.advance():
            self._reply(("suspended", id_, self._suspension.list_mapped_files()))
        else:
            self._reply(("suspending", id_))

    def _open_port(self, id_: int, port: int, job_port: int) -> None:
        try:
            if self._private_network is not None:  # otherwise the job shares the host's ports
                self._private_network.open_port(port, job_port)
        except OSError as error:
            self._reply(("failed", id_, str(error)))
        else:
            self._reply(("opened", id_))

    def _reap(self) -> None:
        """Reap dead children and report the commands that have exited."""
        exited: list[tuple[int, int, int]] = []
        try:
            while (dead := os.wait4(-1, os.WNOHANG))[0] != 0:
                pid, status, usage = dead
                self._cpu_s += usage.ru_utime + usage.ru_stime
                self._largest_process_bytes = max(self._largest_process_bytes, usage.ru_maxrss * 1024)
                self._orphans.pop(pid, None)
                if pid in self._leaders:
                    exited.append((self._leaders.pop(pid), pid, status))
        except ChildProcessError:
            pass  # no children remain
        if not exited:
            return
        self._find_orphans()
        self._report_usage()
        for id_, pid, status in exited:
            if self._limits is not None and status != 0:
                self._enforce(self._limits.explain_exit(status))
            has_leftovers = is_group_alive(pid) or id_ in self._orphans.values()
            self._reply(("exited", id_, status, has_leftovers))
            if not has_leftovers:
                self._untrack(id_)

    def _report_usage(self) -> None:
        if self._limits is not None:
            peak_memory = max(self._largest_process_bytes, self._limits.take_peak_memory())
            self._reply(("used", ALL, round(self._cpu_s * 1000), peak_memory))
        self._cpu_s, self._largest_process_bytes = 0.0, 0

    def _untrack(self, id_: int) -> None:
        """Stop tracking a command. If it was the last command, kill the orphans whose origin is unknown."""
        if self._pids.pop(id_, None) is not None and not self._pids and UNKNOWN in self._orphans.values():
            self._killing[UNKNOWN] = time.monotonic() + KILL_S_MAX, set()

    def _find_orphans(self) -> None:
        """Attribute each newly adopted child to a command."""
        for pid in list_children(self._children):
            if pid not in self._leaders and pid not in self._orphans:
                self._orphans[pid] = self._find_origin(pid)

    def _find_origin(self, pid: int) -> int:
        """Return the ID of the command that started a process, based on the process's session or environment.

        If neither identifies a command, return the only tracked command, or UNKNOWN if there is not exactly one.
        """
        state = read_process_state(pid)
        session = 0 if state is None else state[1]
        for id_, leader in self._pids.items():
            if leader == session:
                return id_
        if (id_ := read_tracked_command(pid)) in self._pids:
            return id_
        return next(iter(self._pids)) if len(self._pids) == 1 else UNKNOWN

    def _kill_round(self) -> None:
        """Run one round of killing. Processes that fork during this round are caught by the next one.

        The rounds have a timeout, because setuid programs and processes stuck in the kernel cannot be killed.
        """
        members = self._group_by_command()
        for id_, (deadline, victims) in list(self._killing.items()):
            pids = members.get(id_, set())
            if self._limits is not None and pids - victims:
                self._limits.before_kill(list(members[ALL]))
            if not pids or time.monotonic() > deadline:
                del self._killing[id_]
                self._untrack(id_)
                if self._limits is not None and id_ == ALL:
                    self._limits.after_kill()
                self._reply(("killed", id_, len(victims)))
                continue
            for pid in pids:
                # Stop each process first so that it cannot fork, and kill it in the next round.
                try_signal(pid, signal.SIGKILL if pid in victims else signal.SIGSTOP)
            victims |= pids

    def _group_by_command(self) -> dict[int, set[int]]:
        """Return the live processes of each command. The key ALL has the processes of all commands."""
        self._find_orphans()
        if not self._orphans and not self._leaders:
            return {}
        parents = {pid: state[0] for pid, state in list_live_processes().items()}
        owners = {**self._orphans, **self._leaders}
        for id_, (_, victims) in self._killing.items():
            if id_ != ALL:
                owners.update(dict.fromkeys(victims, id_))
        members: dict[int, set[int]] = {}
        for pid in parents:
            owner = find_owner(pid, parents, owners)
            if owner is not None:
                members.setdefault(owner, set()).add(pid)
                members.setdefault(ALL, set()).add(pid)
        return members

    def _kill_everything(self) -> None:
        self._killing = {ALL: (time.monotonic() + KILL_S_MAX, set())}
        while self._killing:
            self._reap()
            self._kill_round()
            if self._killing:
                time.sleep(KILL_POLL_MS / 1000)  # let the kernel finish, and reparent the children
        if self._limits is not None:
            self._limits.close()

    def _reply(self, message: tuple[str | int | frozenset[int] | None, ...]) -> None:
        try:
            self._engine.send(marshal.dumps(message))
        except (BrokenPipeError, ConnectionResetError):
            return  # serve() detects the disconnect


def _spawn_on_terminal(argv: list[str], env: dict[str, str], client_fd: int) -> int:
    """Start a command on a new pseudo-terminal, send the master side to `client_fd`, and return the command's PID."""
    master, slave = os.openpty()
    client = socket.socket(fileno=client_fd)
    try:
        fcntl.ioctl(master, _TIOCSWINSZ, client.recv(_WINSIZE_BYTES))
        # A session leader acquires a controlling terminal by opening it. Inheriting a descriptor is not enough.
        open_terminal = (os.POSIX_SPAWN_OPEN, 0, os.ttyname(slave), os.O_RDWR, 0)
        actions = [open_terminal, (os.POSIX_SPAWN_DUP2, 0, 1), (os.POSIX_SPAWN_DUP2, 0, 2)]
        client.sendmsg([b"t"], [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", [master]))])
        return spawn_session(argv, env, actions, _RESET_SIGNALS)
    finally:
        client.detach()
        os.close(master)
        os.close(slave)


def _explain_e2big(argv: list[str], env: dict[str, str]) -> str:
    """Return a message that names the longest argument or variable, which E2BIG does not identify."""
    sizes = {f"the variable {name}": len(name) + len(os.fsencode(value)) + 2 for name, value in env.items()}
    sizes |= {f"argument {number}": len(os.fsencode(text)) + 1 for number, text in enumerate(argv) if number}
    longest = max(sizes, key=sizes.__getitem__)
    hint = "write it to a file and pass the file name instead"
    if sizes[longest] > TEXT_BYTES_MAX:
        return f"{longest} is {sizes[longest]} bytes long, which exceeds the limit of {TEXT_BYTES_MAX} bytes: {hint}"
    summary = f"the variables and arguments total {sum(sizes.values())} bytes, which exceeds the system limit"
    return f"{summary}; the longest is {longest} at {sizes[longest]} bytes: {hint}"


def _build_file_action(
    number: int, roles: str, descriptors: dict[str, int]
) -> tuple[int, int, int] | tuple[int, int, str, int, int]:
    """Return the posix_spawn file action for one of the child's descriptors.

    The received descriptors are all above 3, so none is overwritten before it is used.
    """
    for role in roles:
        if role in descriptors:
            return os.POSIX_SPAWN_DUP2, descriptors[role], number
    return os.POSIX_SPAWN_OPEN, number, "/dev/null", os.O_RDWR, 0
