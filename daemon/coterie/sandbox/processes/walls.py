"""Namespaces of its own for a supervisor and so for its whole job: what bubblewrap builds, at a tenth of its cost.

The supervisor is forked ready to work and walls itself in, which takes about two milliseconds; bubblewrap would have to
start an interpreter inside. The root is read-only, with empty folders in the place of what is hidden, and only the
folders of the job can be written, at the same paths as outside; over some others it has layers of its own, and a root
of its own where these are the machine's. /tmp, /dev, /proc, processes, IPC and the host's name are private. When the
supervisor ends, or the process that it leaves outside, the kernel kills everything within.
"""

import _signal as signal  # see supervisor.py
import _socket as socket
import fcntl
import os
import struct

from coterie.sandbox.processes.layers import attach_layer, enter_own_root, make_layer, mounted_below
from coterie.sandbox.processes.own_network import NetworkGateway, name_servers
from coterie.sandbox.processes.permissions import DEVICES, KEPT_BY_ROOT
from coterie.sandbox.processes.system_calls import (
    CLONE_NEWIPC,
    CLONE_NEWNET,
    CLONE_NEWNS,
    CLONE_NEWPID,
    CLONE_NEWUTS,
    DESCRIPTOR_MAX,
    MS_NODEV,
    MS_NOEXEC,
    MS_NOSUID,
    MS_PRIVATE,
    MS_REC,
    attach_tree,
    clone_tree,
    die_with_parent,
    make_read_only,
    mount,
    renounce_privileges,
    unshare,
)
from coterie.sandbox.processes.users import READ_ALL, ROOT, Subordinate, enter_namespaces, offer_root

PRIVATE = ("/tmp", "/var/tmp")
_EMPTY = "size=1m,mode=755"
_SHARED_MEMORY_SPARE = 64 * 2**20
_LINKS = {"fd": "/proc/self/fd", "stdin": "fd/0", "stdout": "fd/1", "stderr": "fd/2", "ptmx": "pts/ptmx"}
_PROC_OF_THE_HOST = ("sys", "sysrq-trigger", "irq", "bus")
_NAME_SERVERS = "/etc/resolv.conf"
_OF_SERVICES = "/run"
"""The folder where servers keep their sockets; they can be installed where the job has a layer over the machine."""
_SIOCGIFFLAGS, _SIOCSIFFLAGS, _IFF_UP = 0x8913, 0x8914, 1


def shared_memory_options(memory: int) -> str:
    """The options of a /dev/shm for a job that may use so many bytes; 0 is no limit.

    It must not fill them: the kernel would then kill one process after the other, the supervisor too, and free nothing.
    """
    return f"mode=1777,size={max(memory - _SHARED_MEMORY_SPARE, memory // 2)}" if memory else "mode=1777"


def wall_in(
    folder: str,
    tmp: str,
    shown: list[str],
    hidden: list[str],
    network: bool,
    memory: int = 0,
    gateway: NetworkGateway | None = None,
    layered: tuple[str, ...] = (),
    owned: str = "",
    subordinate: Subordinate = (),
) -> None:
    """Goes on within the walls, as their first process. Raises OSError where the kernel denies it.

    `folder` alone can be written; `tmp`, below it, is /tmp too. `shown` can be read although it lies below what is
    `hidden`; what is hidden below a shown folder stays hidden. Paths are absolute and without links.
    `memory` is the job's limit. With a `gateway` the network is the job's own, else the machine's. Folders that are
    `layered` can be written too, and stay as they are for all others; for `owned` see `make_layer`. With `subordinate`
    ids a job of an ordinary user can have other users.
    """
    is_root = os.geteuid() == 0
    flags = CLONE_NEWNS | CLONE_NEWUTS | CLONE_NEWIPC | CLONE_NEWPID | (CLONE_NEWNET if gateway or not network else 0)
    if is_root:
        unshare(flags)
    else:
        enter_namespaces(flags, subordinate)
    mount("", "/", MS_REC | MS_PRIVATE)
    if gateway or not network:
        _raise_loopback()
    if gateway:
        gateway.connect()
    has = {"has_gateway": gateway is not None, "has_users": bool(subordinate)}
    _build(folder, tmp, shown, hidden, (layered, owned), shared_memory_options(memory), **has)
    _enter(is_root, subordinate)


def _build(
    folder: str,
    tmp: str,
    shown: list[str],
    hidden: list[str],
    changing: tuple[tuple[str, ...], str],
    shared_memory: str,
    has_gateway: bool,
    has_users: bool,
) -> None:
    layered, owned = changing
    layers = {path: make_layer(path, f"{folder}/layers/{number}", owned) for number, path in enumerate(layered)}
    of_machine = [path for path in layered if path not in shown]
    mounted = mounted_below(of_machine) if of_machine else {}
    devices = [f"/dev/{name}" for name in DEVICES if os.path.exists(f"/dev/{name}")]
    places = {path: os.path.isdir(path) for path in sorted({folder, *shown, *devices}) if os.path.exists(path)}
    trees = {path: layers[path] if path in layers else clone_tree(path) for path in places}
    private = [(path, clone_tree(tmp)) for path in PRIVATE if os.path.isdir(path)]
    for path in (trees.keys() & set(shown)) - layers.keys():
        make_read_only(trees[path])
    make_read_only("/")
    for path in of_machine:
        attach_layer(layers[path], path, mounted)
    for path, tree in private:
        attach_tree(tree, path)
        os.close(tree)
    covers = [path for path in sorted({*hidden, "/dev"}) if _cover(path, _EMPTY)]
    for path, is_folder in places.items():
        _make_place(path, is_folder)
        attach_tree(trees[path], path)
        os.close(trees[path])
        covers += [each for each in sorted(hidden) if each.startswith(f"{path}/") and _cover(each, _EMPTY)]
    _furnish_dev(shared_memory)
    if has_users:
        _make_place(ROOT, is_folder=False)
    if has_gateway and os.path.exists(_NAME_SERVERS):
        _replace_name_servers()
    for path in covers:
        if path != _OF_SERVICES or not of_machine:
            make_read_only(path, below=False)
    if of_machine:
        enter_own_root(f"{folder}/layers/root")


def _cover(path: str, options: str) -> bool:
    """Mounts an empty folder over one; False where there is none."""
    if not os.path.isdir(path):
        return False
    mount("tmpfs", path, MS_NOSUID | MS_NODEV, options)
    return True


def _make_place(path: str, is_folder: bool) -> None:
    """Something to mount on, where a cover has none."""
    if os.path.exists(path):
        return
    os.makedirs(path if is_folder else os.path.dirname(path), exist_ok=True)
    if not is_folder:
        os.close(os.open(path, os.O_CREAT | os.O_CLOEXEC, 0o444))


def _furnish_dev(shared_memory: str) -> None:
    for name, target in _LINKS.items():
        os.symlink(target, f"/dev/{name}")
    os.mkdir("/dev/pts")
    mount("devpts", "/dev/pts", MS_NOSUID | MS_NOEXEC, "newinstance,ptmxmode=0666,mode=620")
    os.mkdir("/dev/shm")
    _cover("/dev/shm", shared_memory)


def _replace_name_servers() -> None:
    """Replaces the file by way of one in the new /dev, since there is no other place to make one."""
    with open(_NAME_SERVERS, errors="surrogateescape") as file:
        text = name_servers(file.read())
    with open(passing := "/dev/resolv.conf", "w", errors="surrogateescape") as file:
        file.write(text)
    tree = clone_tree(passing)
    make_read_only(tree)
    attach_tree(tree, os.path.realpath(_NAME_SERVERS))
    os.close(tree)
    os.unlink(passing)


def _enter(is_root: bool, subordinate: Subordinate) -> None:
    """Forks the first process of the new process namespace; this one waits outside for its end."""
    inner = os.fork()
    if inner:
        os.closerange(0, DESCRIPTOR_MAX)
        os.waitpid(inner, 0)
        os._exit(0)
    mount("proc", "/proc", MS_NOSUID | MS_NODEV | MS_NOEXEC)
    if is_root:
        for name in _PROC_OF_THE_HOST:
            _protect(f"/proc/{name}")
    if subordinate:
        offer_root(subordinate)
    renounce_privileges(KEPT_BY_ROOT if is_root else (READ_ALL,) if subordinate else ())
    die_with_parent(signal.SIGKILL)


def _protect(path: str) -> None:
    if os.path.exists(path):
        tree = clone_tree(path)
        make_read_only(tree)
        attach_tree(tree, path)
        os.close(tree)


def _raise_loopback() -> None:
    """A new network namespace has the loopback device alone, and that is down."""
    any_ = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    request = struct.pack("16sh14x", b"lo", 0)
    flags = struct.unpack("16sh14x", fcntl.ioctl(any_, _SIOCGIFFLAGS, request))[1]
    fcntl.ioctl(any_, _SIOCSIFFLAGS, struct.pack("16sh14x", b"lo", flags | _IFF_UP))
    any_.close()
