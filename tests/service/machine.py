"""A disposable test machine: a container booted by systemd from a clean image."""

import os
import signal
import subprocess
import time
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

CALLS = "landlock_create_ruleset landlock_add_rule landlock_restrict_self add_key keyctl request_key"
"""The system calls that the container allows in addition to the defaults."""
DISK = "/mnt/disk"
"""A directory on an ordinary file system. The root is an overlay, which cannot hold the layers of another one."""
BOOT_S_MAX = 120.0
COMMAND_S_MAX = 600.0
POLL_S = 0.2
HIERARCHIES = [path for path in map(Path, ("/sys/fs/cgroup/systemd", "/sys/fs/cgroup/unified")) if path.is_dir()]
"""The cgroup hierarchies in which to create the container's groups on a host without systemd."""


class CheckFailed(Exception):
    """A command or check on the machine failed."""


def list_cgroups(name: str) -> list[Path]:
    """The control groups of a run."""
    return [hierarchy / f"coterie-{name}" for hierarchy in HIERARCHIES]


def remove_cgroups(name: str) -> None:
    """Remove the control groups of a finished run."""
    for group in list_cgroups(name):
        for folder, _, _ in os.walk(group, topdown=False):
            os.rmdir(folder)


class Machine:
    """A running machine with its own isolated network."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self._name = root.parent.name
        self._container: subprocess.Popen[bytes] | None = None
        self._init = 0

    def run(self, command: str, user: str = "alice", code: int = 0, show: bool = True) -> str:
        """Run a command in a user's login shell and return its output. Raise Failed unless it exits with `code`."""
        enter = ["nsenter", "--target", str(self._init), "--all", "env", "-i", "TERM=dumb", "LANG=C.UTF-8"]
        ended = subprocess.run(
            [*enter, "su", "--login", user, "--command", command],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
            timeout=COMMAND_S_MAX,
            check=False,
        )
        if show:
            print(f"{user}$ {command}", *ended.stdout.splitlines(), sep="\n    ", flush=True)
        if ended.returncode != code:
            raise CheckFailed(f"`{command}` exited with {ended.returncode}, not {code}")
        return ended.stdout

    def start(self) -> None:
        """Boot the machine and wait until all services have started."""
        options = ["--register=no", "--private-network", "--resolv-conf=off", "--quiet"]
        options.append(f"--bind={self.root.with_name('disk')}:{DISK}")
        if not Path("/run/systemd/system").is_dir():
            options.append("--keep-unit")
        with open(self.root.parent / "console.log", "ab") as console:
            self._container = subprocess.Popen(
                ["systemd-nspawn", "--boot", *options, f"--system-call-filter={CALLS}", f"--directory={self.root}"],
                stdin=subprocess.DEVNULL,
                stdout=console,
                stderr=console,
                preexec_fn=self._enter_groups,
                start_new_session=True,  # keep Ctrl-C from reaching the container
            )
        until = time.monotonic() + BOOT_S_MAX
        while not self._is_up(self._container):
            if time.monotonic() > until or self._container.poll() is not None:
                raise CheckFailed(f"the machine failed to boot; see {self.root.parent / 'console.log'}")
            time.sleep(POLL_S)
        self.run("chmod 666 /dev/net/tun; systemctl is-system-running --wait || systemctl --failed", "root")

    def stop(self, at_once: bool = False) -> None:
        """Shut down cleanly, or simulate a power failure if `at_once` is set."""
        if self._container is not None:
            if at_once:
                os.kill(self._init or self._container.pid, signal.SIGKILL)
            else:
                self._container.terminate()
            self._container.wait(BOOT_S_MAX)
            self._container = None
        remove_cgroups(self._name)

    def _enter_groups(self) -> None:
        """Enter dedicated control groups. Containers that share one would mix up their services."""
        for group in list_cgroups(self._name):
            group.mkdir(exist_ok=True)
            (group / "cgroup.procs").write_text("0")

    def _is_up(self, container: "subprocess.Popen[bytes]") -> bool:
        """Return whether systemd's control socket exists."""
        children = Path(f"/proc/{container.pid}/task/{container.pid}/children").read_text().split()
        if not children:
            return False
        self._init = int(children[0])
        return Path(f"/proc/{self._init}/root/run/systemd/private").exists()


@contextmanager
def boot_machine(image: Path, scratch: Path) -> Generator[Machine]:
    """Boot a machine from `image`, and destroy it on exit."""
    layers = [scratch / name for name in ("changes", "work", "root", "disk")]
    for layer in layers:
        layer.mkdir(parents=True)
    changes, work, root, _ = layers
    options = f"lowerdir={image},upperdir={changes},workdir={work}"
    subprocess.run(["mount", "-t", "overlay", "overlay", "-o", options, root], check=True)
    instance = Machine(root)
    try:
        instance.start()
        yield instance
        instance.stop()
    finally:
        instance.stop(at_once=True)
        subprocess.run(["umount", root], check=True)
