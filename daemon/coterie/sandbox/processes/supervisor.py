"""The process between an engine and everything that it starts: while it lives, no descendant can escape it.

Its engine is this program's, for workflows of its own, or the runner of one job; descriptor 3 is a SOCK_SEQPACKET
socket to it. It is a child subreaper (prctl(2)), so a process that double-forks or calls setsid becomes its child and
not init's. When the socket closes, for whatever reason and also by SIGKILL of the engine, it kills all its descendants
and ends.

Requests and answers are marshalled tuples (both ends run on one interpreter); commands are known by the numbers that
the engine gives them. Requests:
  ("spawn", id, parts, argv, env, cwd)  with a descriptor for each letter of `parts`: i, o, e, c become 0, 1, 2, 3 of
                                        the child and m becomes both 1 and 2; what is missing is /dev/null
  ("spec", parts)                       the same, where the rest would not fit: it is in the file of the last descriptor
  ("signal", id, number)                to the process group of a command
  ("kill", id)                          everything that a command has started and that still lives; ALL: of all
  ("open", id, port, at)                gives the job, in a network of its own, this port of the machine's 127.0.0.1 as
                                        its port `at`
Answers: ("failed", id, text), ("exited", id, status, left), ("killed", id, count), ("opened", id); and ("limited", ALL,
text) when the job is beyond a limit, which is followed by the end of all commands and by ("killed", ALL, count).
`status` is as of waitpid(2); `left` tells that the command left processes behind, which is when the engine has to ask
for a kill.
The standard library is all it may import: it runs with -I -S, and every module costs its start a millisecond.
"""

# Without the enums of `signal` and `socket`, which take as long to import as the interpreter takes to start.
import _signal as signal
import _socket as socket
import array
import errno
import gc
import marshal
import math
import os
import resource
import select
import time

from coterie.sandbox.processes.limits import LOOK_S, LimitKeeper
from coterie.sandbox.processes.own_network import NetworkGateway
from coterie.sandbox.processes.process_table import (
    READ_BYTES,
    UNKNOWN,
    children_file,
    children_of_ours,
    group_lives,
    living,
    owner_of,
    send,
    state_of,
    tracked_command,
)
from coterie.sandbox.processes.system_calls import DESCRIPTOR_MAX, adopt_orphans, open_deaths

MESSAGE_BYTES_MAX = 64 * 1024
DESCRIPTORS_MAX = 5
ENGINE = 3
CHANNEL = 3  # its number in the child
ALL = -1
KILL_S_MAX = 2.0
KILL_POLL_MS = 5
_NUMBERS = {0: "i", 1: "om", 2: "em", CHANNEL: "c"}  # which part plays each descriptor
TEXT_BYTES_MAX = 128 * 1024  # of one argument or variable: MAX_ARG_STRLEN of execve(2)
_IGNORED = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGPIPE)
# Whatever the engine was started with: a shell's background job, say, ignores SIGINT and SIGQUIT.
_RESET = sorted(signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP})


def main() -> None:
    """Serves one engine until it hangs up."""
    os.set_inheritable(ENGINE, False)
    os.closerange(ENGINE + 1, DESCRIPTOR_MAX)  # what a careless host left open
    take_charge()
    Supervisor(socket.socket(fileno=ENGINE)).serve()


def take_charge() -> None:
    """Makes this process the one to which its orphaned descendants fall, and which no stray signal ends."""
    adopt_orphans()
    for number in _IGNORED:
        signal.signal(number, signal.SIG_IGN)
    resource.setrlimit(resource.RLIMIT_CORE, (0, resource.getrlimit(resource.RLIMIT_CORE)[1]))
    gc.disable()  # nothing here goes in circles


class Supervisor:
    """The children of one engine: the commands, by number and by pid, and strays, whose parents died before them."""

    def __init__(
        self, engine: socket.socket, limits: LimitKeeper | None = None, gateway: NetworkGateway | None = None
    ) -> None:
        self._engine = engine
        self._limits = limits
        self._gateway = gateway
        self._look_at = math.inf
        self._pids: dict[int, int] = {}  # of commands that run, and of those that ended and left something
        self._leaders: dict[int, int] = {}  # the other way round, of commands that run
        self._strays: dict[int, int] = {}  # pid of a child of ours -> the command that it comes from
        self._killing: dict[int, tuple[float, set[int]]] = {}
        self._children = children_file()

    def serve(self) -> None:
        """Answers requests and reaps children until the engine's end closes; then kills what is left."""
        deaths = open_deaths()
        poll = select.poll()
        poll.register(ENGINE, select.POLLIN)
        poll.register(deaths, select.POLLIN)
        try:
            while True:
                ready = [descriptor for descriptor, _ in poll.poll(self._wait_ms())]
                if deaths in ready:
                    os.read(deaths, READ_BYTES)
                    self._reap()
                if ENGINE in ready and not self._serve_request():
                    return
                if self._limits is not None and time.monotonic() >= self._look_at:
                    self._look_at = time.monotonic() + LOOK_S
                    self._enforce(self._limits.exceeded())
                if self._killing:
                    self._kill_round()
        except (BrokenPipeError, ConnectionResetError):
            return  # the engine is gone; so are we
        finally:
            self._kill_everything()

    def _wait_ms(self) -> float | None:
        if self._killing:
            return KILL_POLL_MS
        if self._limits is None or not self._pids:
            self._look_at = math.inf
            return None
        if self._look_at == math.inf:
            self._look_at = time.monotonic() + LOOK_S
        return max(0.0, self._look_at - time.monotonic()) * 1000

    def _enforce(self, reason: str) -> None:
        """Ends everything, if there is a reason."""
        if reason and ALL not in self._killing:
            self._answer(("limited", ALL, reason))
            self._killing[ALL] = time.monotonic() + KILL_S_MAX, set()

    def _serve_request(self) -> bool:
        room = socket.CMSG_SPACE(DESCRIPTORS_MAX * array.array("i").itemsize)
        data, ancillary, _, _ = self._engine.recvmsg(MESSAGE_BYTES_MAX, room, socket.MSG_CMSG_CLOEXEC)
        if not data:
            return False
        request = marshal.loads(data)
        descriptors = array.array("i", ancillary[0][2] if ancillary else b"")
        try:
            match request:
                case ("spawn", id_, parts, argv, env, cwd):
                    self._spawn(id_, dict(zip(parts, descriptors, strict=True)), argv, env, cwd)
                case ("spec", parts):
                    with open(descriptors.pop(), "rb") as file:
                        file.seek(0)
                        id_, argv, env, cwd = marshal.load(file)
                    self._spawn(id_, dict(zip(parts, descriptors, strict=True)), argv, env, cwd)
                case ("signal", id_, number):
                    self._signal(id_, number)
                case ("kill", id_):
                    self._killing[id_] = time.monotonic() + KILL_S_MAX, set()
                case ("open", id_, port, at):
                    self._open_port(id_, port, at)
                case _:
                    raise ValueError(f"no such request: {request!r}")
        finally:
            for descriptor in descriptors:
                os.close(descriptor)
        return True

    def _spawn(self, id_: int, given: dict[str, int], argv: list[str], env: dict[str, str], cwd: str) -> None:
        actions = [
            _action(number, parts, given) for number, parts in _NUMBERS.items() if number != CHANNEL or "c" in given
        ]
        try:
            os.chdir(cwd)
        except (OSError, ValueError) as error:
            cause = error.strerror if isinstance(error, OSError) else error
            text = f"An error occurred trying to start process '{argv[0]}' with working directory '{cwd}'. {cause}"
            self._answer(("failed", id_, text))
            return
        try:
            pid = os.posix_spawn(argv[0], argv, env, file_actions=actions, setsid=True, setsigmask=[], setsigdef=_RESET)
        except (OSError, ValueError) as error:  # ValueError: a NUL in a text, a `=` in the name of a variable
            too_long = isinstance(error, OSError) and error.errno == errno.E2BIG
            self._answer(("failed", id_, _what_is_too_long(argv, env) if too_long else str(error)))
        else:
            self._pids[id_] = pid
            self._leaders[pid] = id_
        finally:
            os.chdir("/")  # the workspace must not be held

    def _signal(self, id_: int, number: int) -> None:
        if (pid := self._pids.get(id_)) is not None:
            send(-pid, number)

    def _open_port(self, id_: int, port: int, at: int) -> None:
        try:
            if self._gateway is not None:  # otherwise the job has all of them
                self._gateway.open_port(port, at)
        except OSError as error:
            self._answer(("failed", id_, str(error)))
        else:
            self._answer(("opened", id_))

    def _reap(self) -> None:
        """Collects the dead, and tells of the commands among them."""
        ended: list[tuple[int, int, int]] = []
        try:
            while (dead := os.waitpid(-1, os.WNOHANG))[0] != 0:
                pid, status = dead
                self._strays.pop(pid, None)
                if pid in self._leaders:
                    ended.append((self._leaders.pop(pid), pid, status))
        except ChildProcessError:
            pass  # none is left
        if not ended:
            return
        self._find_strays()
        for id_, pid, status in ended:
            if self._limits is not None and status != 0:
                self._enforce(self._limits.reason_for(status))
            left = group_lives(pid) or id_ in self._strays.values()
            self._answer(("exited", id_, status, left))
            if not left:
                self._forget(id_)

    def _forget(self, id_: int) -> None:
        """A command is over. After the last one goes what cannot be told to belong to any."""
        if self._pids.pop(id_, None) is not None and not self._pids and UNKNOWN in self._strays.values():
            self._killing[UNKNOWN] = time.monotonic() + KILL_S_MAX, set()

    def _find_strays(self) -> None:
        """Finds out which command each new child of ours comes from that we did not start."""
        for pid in children_of_ours(self._children):
            if pid not in self._leaders and pid not in self._strays:
                self._strays[pid] = self._origin(pid)

    def _origin(self, pid: int) -> int:
        """Finds the command that a process comes from: by its session, its environment, or as the only one."""
        state = state_of(pid)
        session = 0 if state is None else state[1]
        for id_, leader in self._pids.items():
            if leader == session:
                return id_
        if (id_ := tracked_command(pid)) in self._pids:
            return id_
        return next(iter(self._pids)) if len(self._pids) == 1 else UNKNOWN

    def _kill_round(self) -> None:
        """Kills once; what this round lets slip by forking is found by the next.

        Bounded: what another user owns (a setuid program), or what hangs in the kernel, cannot be killed.
        """
        members = self._members()
        for id_, (end, victims) in list(self._killing.items()):
            found = members.get(id_, set())
            if self._limits is not None and found - victims:
                self._limits.before_kill(list(members[ALL]))
            if not found or time.monotonic() > end:
                del self._killing[id_]
                self._forget(id_)
                if self._limits is not None and id_ == ALL:
                    self._limits.after_kill()
                self._answer(("killed", id_, len(victims)))
                continue
            for pid in found:
                # A process stopped cannot fork; what was found twice has been stopped with all its kind.
                send(pid, signal.SIGKILL if pid in victims else signal.SIGSTOP)
            victims |= found

    def _members(self) -> dict[int, set[int]]:
        """The living processes of each command, and under ALL those of all."""
        self._find_strays()
        if not self._strays and not self._leaders:
            return {}
        parents = {pid: state[0] for pid, state in living().items()}
        owners = {**self._strays, **self._leaders}
        for id_, (_, victims) in self._killing.items():
            if id_ != ALL:
                owners.update(dict.fromkeys(victims, id_))
        members: dict[int, set[int]] = {}
        for pid in parents:
            owner = owner_of(pid, parents, owners)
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
                time.sleep(KILL_POLL_MS / 1000)  # the kernel is at it; a parent's death hands us its children
        if self._limits is not None:
            self._limits.end()

    def _answer(self, message: tuple[str | int, ...]) -> None:
        try:
            self._engine.send(marshal.dumps(message))
        except (BrokenPipeError, ConnectionResetError):
            return  # serve() sees the hang-up


def _what_is_too_long(argv: list[str], env: dict[str, str]) -> str:
    """Names what keeps a program from starting: the system only says that something is too long."""
    sizes = {f"the variable {name}": len(name) + len(os.fsencode(value)) + 2 for name, value in env.items()}
    sizes |= {f"argument {number}": len(os.fsencode(text)) + 1 for number, text in enumerate(argv) if number}
    longest = max(sizes, key=sizes.__getitem__)
    way_out = "write it to a file, and pass the file's name"
    if sizes[longest] > TEXT_BYTES_MAX:
        return f"{longest} has {sizes[longest]} bytes, and a program can be given {TEXT_BYTES_MAX} at most: {way_out}"
    whole = f"the variables and arguments have {sum(sizes.values())} bytes, more than a program can be given"
    return f"{whole}; the longest is {longest} with {sizes[longest]}: {way_out}"


def _action(number: int, parts: str, given: dict[str, int]) -> tuple[int, int, int] | tuple[int, int, str, int, int]:
    """Prepares a descriptor. Given ones stand above 3, so none is overwritten before it is used."""
    for part in parts:
        if part in given:
            return os.POSIX_SPAWN_DUP2, given[part], number
    return os.POSIX_SPAWN_OPEN, number, "/dev/null", os.O_RDWR, 0
