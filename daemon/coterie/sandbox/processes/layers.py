"""Layers of a job's own over folders of the machine: it alone sees what it changes there, and the changes go with it.

They are overlay file systems; docs.kernel.org/filesystems/overlayfs.html. An ordinary user may have them over its own
folders since Linux 5.11. The standard library is all it may import, see supervisor.py.
"""

import os

from coterie.sandbox.processes.system_calls import attach_tree, call, clone_tree, make_read_only

_FSOPEN, _FSCONFIG, _FSMOUNT = 430, 431, 432
_CLOEXEC = 1
_SET_FLAG, _SET_STRING, _CREATE = 0, 1, 6
_NODEV = 4
_MOUNTS = "/proc/self/mountinfo"


def make_layer(path: str, room: str, owned: str = "") -> int:
    """A descriptor of a folder that can be written, to be mounted over `path`; the changes are in `room`.

    Where the folder is another user's, a copy of it below `owned` lets this user change it.
    Raises OSError, for example where `room` is on an overlay file system itself.
    """
    below = [path] if not owned or not os.path.isdir(owned + path) else [owned + path, path]
    texts = {"lowerdir": ":".join(each.replace("\\", "\\\\").replace(":", "\\:") for each in below)}
    for option, name in (("upperdir", "changes"), ("workdir", "work")):
        os.makedirs(place := os.path.join(room, name))
        texts[option] = place
    folder = os.stat(path)
    os.chmod(texts["upperdir"], folder.st_mode)  # the top of the layer shows the mode and the owner of this one
    if os.geteuid() == 0:
        os.chown(texts["upperdir"], folder.st_uid, folder.st_gid)
    context = call(_FSOPEN, "overlay", b"overlay", _CLOEXEC)
    try:
        for option, text in texts.items():
            call(_FSCONFIG, path, context, _SET_STRING, option.encode(), os.fsencode(text), 0)
        # Nobody needs the changes after a crash, so programs do not wait for the disk.
        for flag in ("volatile", *(() if os.geteuid() == 0 else ("userxattr",))):
            call(_FSCONFIG, path, context, _SET_FLAG, flag.encode(), None, 0)
        call(_FSCONFIG, path, context, _CREATE, None, None, 0)
        return call(_FSMOUNT, path, context, _CLOEXEC, _NODEV)
    finally:
        os.close(context)


def attach_layer(layer: int, path: str, mounted: dict[str, int]) -> None:
    """Mounts it, and on it what was mounted below that path: an overlay shows nothing of other file systems."""
    attach_tree(layer, path)
    os.close(layer)
    for place, tree in mounted.items():
        if place.startswith(f"{path}/") and os.path.exists(place):
            make_read_only(tree)
            attach_tree(tree, place)


def enter_own_root(room: str) -> None:
    """Makes a folder of the job the root, with all that lies in the root now mounted in it.

    So packages can put new folders and links beside /usr, as libc6-i386 does. An overlay over the root would show
    nothing of what is mounted below it. The folder is `room`, a new one.
    """
    os.mkdir(room)
    names = os.listdir("/")
    links = {name: os.readlink(f"/{name}") for name in names if os.path.islink(f"/{name}")}
    trees = {name: clone_tree(f"/{name}") for name in names if name not in links}
    attach_tree(root := clone_tree(room), "/")
    os.fchdir(root)
    for name, target in links.items():
        os.symlink(target, name)
    for name, tree in trees.items():
        if os.path.isdir(f"/{name}"):
            os.mkdir(name)
        else:
            os.close(os.open(name, os.O_CREAT | os.O_CLOEXEC, 0o444))
        attach_tree(tree, name)
        os.close(tree)
    os.chroot(".")
    os.close(root)


def mounted_below(paths: list[str]) -> dict[str, int]:
    """Descriptors of what is mounted below the paths, by place; what is mounted below that comes with it."""
    found: dict[str, int] = {}
    with open(_MOUNTS, errors="surrogateescape") as file:
        places = sorted({line.split(" ")[4].replace("\\040", " ") for line in file})
    for place in places:
        if _is_below(place, paths) and not _is_below(place, list(found)):
            found[place] = clone_tree(place)
    return found


def _is_below(place: str, folders: list[str]) -> bool:
    return place.startswith(tuple(f"{folder}/" for folder in folders))
