"""The namespace sandbox of a supervisor and its job. It is equivalent to bubblewrap's, at a tenth of the cost.

The forked supervisor sandboxes itself in a few milliseconds, whereas bubblewrap would have to start a new
interpreter. The root is read-only, and hidden directories are covered by empty directories. Only the job's directories
are writable, at the same paths as on the host. Some other directories get private overlay mounts. If any system
directory has an overlay, the job also gets a private root. /tmp, /dev, /proc, PIDs, IPC and the hostname are private.

When the supervisor or its parent outside the sandbox exits, the kernel kills every process inside.
"""

import _signal as signal  # see supervisor.py
import _socket as socket
import fcntl
import os
import stat
import struct
from collections.abc import Callable

from coterie.sandbox.network.private_network import PrivateNetwork, build_resolv_conf
from coterie.sandbox.processes.closed_paths import ClosedPaths, close_paths
from coterie.sandbox.processes.host_files import list_directory
from coterie.sandbox.processes.image_root import ImageLayout, enter_image
from coterie.sandbox.processes.landlock import scope_abstract_sockets
from coterie.sandbox.processes.masking import Masks
from coterie.sandbox.processes.overlayfs import (
    attach_overlay,
    clone_submounts,
    create_empty_tree,
    create_overlay,
    enter_private_root,
)
from coterie.sandbox.processes.permissions import DEVICES, ROOT_CAPABILITIES
from coterie.sandbox.processes.shifted_root import ShiftedRoot, copy_device
from coterie.sandbox.processes.split_overlays import create_split_overlays
from coterie.sandbox.processes.system_calls import (
    CLONE_NEWIPC,
    CLONE_NEWNET,
    CLONE_NEWNS,
    CLONE_NEWPID,
    CLONE_NEWUTS,
    MS_NODEV,
    MS_NOEXEC,
    MS_NOSUID,
    MS_PRIVATE,
    MS_REC,
    attach_tree,
    clone_tree,
    close_descriptors,
    die_with_parent,
    disable_setuid,
    drop_capabilities,
    make_read_only,
    mount,
    unshare,
)
from coterie.sandbox.processes.users import (
    CAP_DAC_READ_SEARCH,
    ROOT_NAMESPACE_FILE,
    SubordinateIds,
    create_root_namespace,
    enter_namespaces,
)

PRIVATE_DIRS = ("/tmp", "/var/tmp")
_EMPTY_TMPFS_OPTIONS = "size=1m,mode=755"
_SHARED_MEMORY_SPARE = 64 * 2**20
_DEV_SYMLINKS = {"fd": "/proc/self/fd", "stdin": "fd/0", "stdout": "fd/1", "stderr": "fd/2", "ptmx": "pts/ptmx"}
_HOST_PROC_ENTRIES = ("sys", "sysrq-trigger", "irq", "bus")
_UNPRIVILEGED_PORT_SYSCTL = "/proc/sys/net/ipv4/ip_unprivileged_port_start"
_PING_SYSCTL = "/proc/sys/net/ipv4/ping_group_range"
_RESOLV_CONF = "/etc/resolv.conf"
_RUN_DIR = "/run"
"""A hidden directory that stays writable for jobs with system overlays, which can add servers."""
_HOME_DIR, _SPARE_DISK_DIR = "/home", "/mnt"
"""Workflows use these for large files, so they are writable, and on disk instead of in memory."""
_SPARE_DISK_ENTRIES_MAX = 256
"""Each entry needs a mount, so a larger directory stays read-only."""
_SIOCGIFFLAGS, _SIOCSIFFLAGS, _IFF_UP = 0x8913, 0x8914, 1
SandboxPaths = tuple[tuple[str, ...], tuple[tuple[str, str], ...], tuple[str, ...], tuple[str, ...]]
"""The shown paths, pairs of a directory and another path to mount it on, nonstandard devices, and masked paths.

Masked files are missing, empty or redacted. Masked directories are writable, and empty except for shown paths.
"""


def build_shm_options(memory: int) -> str:
    """Return the /dev/shm mount options for a job with a limit of `memory` bytes, where 0 means unlimited.

    /dev/shm must be smaller than the limit. Otherwise the OOM killer would kill every process, including the
    supervisor, without freeing anything.
    """
    return f"mode=1777,size={max(memory - _SHARED_MEMORY_SPARE, memory // 2)}" if memory else "mode=1777"


def enter_network(private_network: PrivateNetwork, subordinate: SubordinateIds = ()) -> ShiftedRoot | None:
    """Enter a job's private network, before the job is known. See `_become_init`. Raise OSError on failure."""
    _enter_namespaces(CLONE_NEWNET, subordinate)
    private_network.connect()
    return _become_init(subordinate, [private_network.helper_pid])


def _enter_namespaces(flags: int, subordinate: SubordinateIds) -> None:
    if os.geteuid() == 0:
        unshare(flags)
    else:
        enter_namespaces(flags, subordinate)
    if flags & CLONE_NEWNET:
        _bring_up_loopback()
        with open(_UNPRIVILEGED_PORT_SYSCTL, "w") as file:
            file.write("0")  # let steps and services listen on any port
        group = subordinate[1] if subordinate and os.geteuid() == 0 else os.getegid()
        with open(_PING_SYSCTL, "w") as file:
            file.write(f"{group} {group}")  # `ping` cannot gain a capability in a sandbox


def enter_sandbox(
    job_dir: str,
    tmp: str,
    shown: list[str],
    hidden: list[str],
    network: bool,
    memory: int = 0,
    private_network: PrivateNetwork | None = None,
    overlay_dirs: tuple[str, ...] = (),
    skeleton_dir: str = "",
    subordinate: SubordinateIds = (),
    allows_setuid: bool = False,
    *,
    read_paths: Callable[[], SandboxPaths] = lambda: ((), (), (), ()),
    layers_dir: str,
    account: str = "",
    shifted_root: ShiftedRoot | None = None,
    image: ImageLayout | None = None,
    writable: tuple[str, ...] = (),
    links: tuple[tuple[str, str], ...] = (),
    project: str = "",
    closed: ClosedPaths | None = None,
) -> int:
    """Enter the sandbox and continue as PID 1 of its namespace. Raise OSError if the kernel denies it.

    Only `job_dir` is writable, and its subdirectory `tmp` is also mounted on /tmp. `shown` paths are readable even
    inside `hidden` ones, and a hidden directory inside a shown one stays hidden. Paths must be absolute and free of
    symlinks. `links` has the location and target of symlinks that exist even inside hidden directories.

    `memory` is the job's memory limit. A `private_network` must have been entered with `enter_network`, and activated.
    `overlay_dirs` are writable, but only the job sees its changes. For `skeleton_dir`, see `create_overlay`.
    `subordinate` IDs become the job's users, in the `shifted_root` that `enter_network` returned. With them,
    `allows_setuid` lets programs switch between those users, as `sudo` in a container does.
    `read_paths` is called as late as possible, and can add paths to `shown`. The `writable` ones change the host.

    Changes outside `job_dir` are stored in `layers_dir`, which must not be inside it. Return a descriptor with which
    the caller can measure them. `account` is the line of /etc/passwd for the job's user. An `image` becomes the root.
    `project` is a hidden directory that cannot be listed either. For `closed`, see `close_paths`.
    """
    is_root = os.geteuid() == 0
    if not private_network:
        _enter_namespaces(0 if network else CLONE_NEWNET, subordinate)
        shifted_root = _become_init(subordinate, [])
    unshare(CLONE_NEWNS)
    mount("", "/", MS_REC | MS_PRIVATE)
    if shifted_root:
        shifted_root.shift_files()
    features = {"has_gateway": private_network is not None, "has_users": bool(subordinate)}
    os.makedirs(layers_dir, 0o700, exist_ok=True)
    make_read_only(layers := clone_tree(layers_dir))
    home = [_HOME_DIR] if _HOME_DIR in hidden else []
    hidden = [path for path in hidden if path != _HOME_DIR]
    image_overlay = image and create_overlay(image[0], f"{layers_dir}/image")
    job_paths = _build_mounts(
        job_dir,
        tmp,
        shown,
        hidden,
        read_paths,
        (overlay_dirs, skeleton_dir, layers_dir),
        build_shm_options(memory),
        lambda masked: Masks([path for path in (*masked, *home) if path not in hidden], f"{layers_dir}/masks", account),
        writable,
        links,
        project,
        **features,
    )
    if private_network:
        private_network.wait_until_active()
    mount("proc", "/proc", MS_NOSUID | MS_NODEV | MS_NOEXEC)
    if image and image_overlay:
        enter_image(image_overlay, image, job_paths, account)
    if closed:
        close_paths(closed, job_paths)
    if shifted_root:
        shifted_root.enter()
    elif is_root:
        for name in _HOST_PROC_ENTRIES:
            _remount_read_only(f"/proc/{name}")
    elif subordinate:
        create_root_namespace(subordinate)
    unshare(CLONE_NEWUTS | CLONE_NEWIPC)
    scope_abstract_sockets()
    if not (subordinate and allows_setuid):
        disable_setuid()
    drop_capabilities(ROOT_CAPABILITIES if is_root else (CAP_DAC_READ_SEARCH,) if subordinate else ())
    die_with_parent(signal.SIGKILL)
    return layers


def _build_mounts(
    job_dir: str,
    tmp: str,
    shown: list[str],
    hidden: list[str],
    read_paths: Callable[[], SandboxPaths],
    overlay_config: tuple[tuple[str, ...], str, str],
    shared_memory: str,
    create_masks: Callable[[tuple[str, ...]], Masks],
    writable: tuple[str, ...],
    links: tuple[tuple[str, str], ...],
    project: str,
    has_gateway: bool,
    has_users: bool,
) -> list[str]:
    """Return the paths that belong to this job in particular."""
    overlay_dirs, skeleton_dir, layers_dir = overlay_config
    system_dirs = [path for path in overlay_dirs if path not in shown]
    overlays: dict[str, int] = {}
    if system_dirs and os.geteuid() != 0:
        # The kernel rejects an overlay on a directory that contains the skeleton, which is one of its layers. The
        # directories that the job does not see need no overlays.
        skeleton = [os.path.realpath(skeleton_dir)] if skeleton_dir else []
        unseen = [path for path in (*hidden, *PRIVATE_DIRS) if skeleton and skeleton[0].startswith(f"{path}/")]
        overlays = create_split_overlays(system_dirs, [*skeleton, *unseen], hidden, f"{layers_dir}/part", skeleton_dir)
        system_dirs = []
    split = list(overlays)
    for number, path in enumerate((*system_dirs, *(path for path in overlay_dirs if path in shown))):
        try:
            overlays[path] = create_overlay(path, f"{layers_dir}/{number}", skeleton_dir)
        except FileNotFoundError:
            if os.path.exists(path):  # otherwise the host has removed the directory since it was listed
                raise
    system_overlays = [*split, *(path for path in system_dirs if path in overlays)]
    submounts = clone_submounts(system_overlays) if system_dirs else {}
    private_root = create_empty_tree(f"{layers_dir}/root") if system_overlays else None
    spare_disk = create_empty_tree(f"{layers_dir}/mnt")
    more_shown, aliases, extra_devices, masked = read_paths()
    job_paths = [job_dir, *set(more_shown).difference(shown), *(alias for _, alias in aliases)]
    shown, devices = [*shown, *more_shown], [*(f"/dev/{name}" for name in DEVICES), *extra_devices]
    # Root copies devices. An unused clone would be expensive, because closing it waits for an RCU grace period.
    originals = {path: os.open(path, os.O_PATH) for path in devices if os.geteuid() == 0 and _is_device(path)}
    mounted = sorted({job_dir, *shown, *devices})
    mount_points = {path: os.path.isdir(path) for path in mounted if os.path.exists(path)}
    trees = {
        path: overlays[path] if path in overlays else clone_tree(path) for path in mount_points if path not in originals
    }
    private = [(path, clone_tree(tmp)) for path in PRIVATE_DIRS if os.path.isdir(path)]
    # A device on a read-only mount can still be written to, but its owner and permissions cannot be changed.
    for path in (trees.keys() & {*shown, *devices}) - {*overlays, *writable}:
        make_read_only(trees[path])
    masks = create_masks(masked)
    for path, overlay in overlays.items():
        masks.delete_from_overlay(overlay, path)
    make_read_only("/")
    for path in system_overlays:
        attach_overlay(overlays[path], path, submounts)
    for path, tree in private:
        attach_tree(tree, path)
        os.close(tree)
    masks.cover_directories()
    covers = [path for path in sorted({*hidden, "/dev"}) if _mount_tmpfs(path, _EMPTY_TMPFS_OPTIONS)]
    for path, is_dir in mount_points.items():
        if path in originals:
            if not copy_device(path, os.stat(originals[path])):
                trees[path] = clone_tree(f"/proc/self/fd/{originals[path]}")  # read-only, like all of the old root
            os.close(originals.pop(path))
        if path in trees:
            _create_mount_point(path, is_dir)
            attach_tree(trees[path], path)
            os.close(trees[path])
        covers += [
            hidden_path
            for hidden_path in sorted(hidden)
            if hidden_path.startswith(f"{path}/") and _mount_tmpfs(hidden_path, _EMPTY_TMPFS_OPTIONS)
        ]
    masks.cover_files()
    _open_spare_disk(spare_disk)
    covers += _mount_aliases(aliases, list(mount_points))
    _populate_dev(shared_memory)
    # No later mount may cover the links, and the directories that hide the originals must still be writable.
    for path, target in links:
        if not os.path.lexists(path):
            os.makedirs(os.path.dirname(path), exist_ok=True)
            os.symlink(target, path)
    if has_users and os.geteuid() != 0:
        _create_mount_point(ROOT_NAMESPACE_FILE, is_dir=False)
    if has_gateway and os.path.exists(_RESOLV_CONF):
        _replace_resolv_conf()
    for path in covers:
        if path == project:
            os.chmod(path, 0o111)  # a program must not take it for an empty project
        if path != _RUN_DIR or not system_overlays:
            make_read_only(path, recursive=False)
    if private_root is not None:
        enter_private_root(private_root)
    return job_paths


def _open_spare_disk(tree: int) -> None:
    """Let the job add entries to /mnt, in the empty `tree`. What it sees of the machine's entries does not change."""
    path = _SPARE_DISK_DIR
    entries = None if os.access(path, os.W_OK) or os.path.islink(path) else list_directory(path)
    if entries is not None and len(entries) <= _SPARE_DISK_ENTRIES_MAX:
        _make_extensible(path, entries, tree)
    os.close(tree)


def _mount_aliases(aliases: tuple[tuple[str, str], ...], mount_points: list[str]) -> list[str]:
    """Mount each directory on its alias, and return the directories that had to be replaced by a tmpfs for that.

    The `mount_points` that an alias would cover are mounted again on top of it.
    """
    covered = [path for path in mount_points if any(path.startswith(f"{alias}/") for _, alias in aliases)]
    trees = [
        (alias, clone_tree(path), os.path.isdir(path))
        for path, alias in (*aliases, *zip(covered, covered, strict=True))
    ]
    covers: list[str] = []
    for alias, tree, is_dir in trees:
        parent = os.path.dirname(alias)
        if not os.path.exists(alias) and os.path.isdir(parent) and not os.access(parent, os.W_OK):
            _make_extensible(parent, list(os.scandir(parent)))
            covers.append(parent)
        _create_mount_point(alias, is_dir)
        attach_tree(tree, alias)
        os.close(tree)
    return covers


def _make_extensible(directory: str, entries: list[os.DirEntry[str]], replacement: int | None = None) -> None:
    """Replace a read-only directory by a writable one with the same `entries`: an empty tree, or else a tmpfs."""
    links = {entry.path: os.readlink(entry.path) for entry in entries if entry.is_symlink()}
    trees: list[tuple[str, int, bool]] = []
    for entry in (entry for entry in entries if entry.path not in links):
        try:
            trees.append((entry.path, clone_tree(entry.path), entry.is_dir()))
        except OSError:
            continue  # the job could not open it either: it was removed, or is a broken network mount
    if replacement is None:
        _mount_tmpfs(directory, _EMPTY_TMPFS_OPTIONS)
    else:
        attach_tree(replacement, directory)
    for path, target in links.items():
        os.symlink(target, path)
    for path, tree, is_dir in trees:
        _create_mount_point(path, is_dir)
        attach_tree(tree, path)
        os.close(tree)


def _mount_tmpfs(path: str, options: str) -> bool:
    """Mount an empty tmpfs on a directory. Return False if the directory does not exist."""
    if not os.path.isdir(path):
        return False
    mount("tmpfs", path, MS_NOSUID | (0 if path == "/dev" else MS_NODEV), options)
    return True


def _is_device(path: str) -> bool:
    return path.startswith("/dev/") and os.path.exists(path) and stat.S_ISCHR(os.stat(path).st_mode)


def _create_mount_point(path: str, is_dir: bool) -> None:
    """Create a directory or an empty file to mount on, unless the path exists."""
    if os.path.exists(path):
        return
    os.makedirs(path if is_dir else os.path.dirname(path), exist_ok=True)
    if not is_dir:
        os.close(os.open(path, os.O_CREAT | os.O_CLOEXEC, 0o444))


def _populate_dev(shared_memory: str) -> None:
    for name, target in _DEV_SYMLINKS.items():
        os.symlink(target, f"/dev/{name}")
    os.mkdir("/dev/pts")
    mount("devpts", "/dev/pts", MS_NOSUID | MS_NOEXEC, "newinstance,ptmxmode=0666,mode=620")
    os.mkdir("/dev/mqueue")  # Podman binds it into a container that has `--ipc host`
    os.mkdir("/dev/shm")
    _mount_tmpfs("/dev/shm", shared_memory)


def _replace_resolv_conf() -> None:
    """Bind-mount the job's resolv.conf.

    The source is in the new /dev, which is the only suitable writable directory. It stays there, because the job's
    container engine could not mount over a deleted file.
    """
    with open(_RESOLV_CONF, errors="surrogateescape") as file:
        text = build_resolv_conf(file.read())
    with open(source := "/dev/.resolv.conf", "w", errors="surrogateescape") as file:
        file.write(text)
    tree = clone_tree(source)
    make_read_only(tree)
    attach_tree(tree, os.path.realpath(_RESOLV_CONF))
    os.close(tree)


def _become_init(subordinate: SubordinateIds, helpers: list[int]) -> ShiftedRoot | None:
    """Fork PID 1 of a new PID namespace and return in it, with the job's user namespace if root needs one.

    The parent waits outside, then exits. It also waits for its other children, the `helpers`, because orphans make the
    fork server scan all processes.
    """
    shifted_root = ShiftedRoot(subordinate) if subordinate and os.geteuid() == 0 else None
    unshare(CLONE_NEWPID)
    inner = os.fork()
    if inner:
        close_descriptors(0)
        for pid in (inner, *helpers):
            os.waitpid(pid, 0)
        os._exit(0)
    return shifted_root


def _remount_read_only(path: str) -> None:
    if os.path.exists(path):
        tree = clone_tree(path)
        make_read_only(tree)
        attach_tree(tree, path)
        os.close(tree)


def _bring_up_loopback() -> None:
    """Bring up the loopback interface, which is initially down in a new network namespace."""
    sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    request = struct.pack("16sh14x", b"lo", 0)
    flags = struct.unpack("16sh14x", fcntl.ioctl(sock, _SIOCGIFFLAGS, request))[1]
    fcntl.ioctl(sock, _SIOCSIFFLAGS, struct.pack("16sh14x", b"lo", flags | _IFF_UP))
    sock.close()
