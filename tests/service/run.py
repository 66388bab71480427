"""Runs the commands of docs/operation/service.md on a machine booted by systemd: `make service-test`.

The test has its own PID and mount namespaces, so it leaves nothing behind however it ends.
"""

import fcntl
import json
import re
import shutil
import signal
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Generator
from contextlib import contextmanager
from io import BytesIO
from pathlib import Path

from image import CACHE, ROOT, ensure_image
from machine import DISK, CheckFailed, Machine, boot_machine, remove_cgroups

RELEASE = "8d7a38b"
RELEASE_RECIPE = (
    "sudo python3 -m venv /opt/coterie && sudo /opt/coterie/bin/pip install --quiet ./release",
    "sudo ln -s /opt/coterie/bin/coterie /usr/local/bin/coterie",
    "sudo cp release/systemd/coterie.service /etc/systemd/system/",
    "sudo mkdir /etc/sysusers.d && sudo cp release/systemd/coterie.sysusers.conf /etc/sysusers.d/coterie.conf",
    "sudo systemd-sysusers",
    "sudo install -d -o coterie -g coterie -m 700 /var/lib/coterie",
    "cd / && sudo -u coterie coterie init --data-dir /var/lib/coterie",
    "sudo systemctl enable --now coterie",
)
"""The commands from that release's manual, plus the creation of a directory that the manual omitted."""
INSTALL = "pipx install ./coterie"
RUN_S_MAX = 180.0
JOB = """\
on: push
jobs:
  look:
    runs-on: ubuntu-latest
    steps:
      - name: The machine is out of reach
        run: "! cat /home/alice/ci.yml && ! ls /run/coterie && ! touch /etc/here"
      - name: Programs can be debugged
        shell: python3 {0}
        run: |
          import ctypes
          assert ctypes.CDLL(None).ptrace(0, 0, 0, 0) == 0, "PTRACE_TRACEME is denied"
      - name: Builds can share folders and choose how memory is laid out
        run: git init --quiet --shared shared && setarch -R true
"""
UNTRUSTED_JOB = """\
on: push
jobs:
  look:
    runs-on: ubuntu-latest
    steps:
      - name: The job has its own network
        run: grep tap0 /proc/net/dev
      - name: The owner's files are hidden
        run: test ! -e /srv/wheels
      - name: The machine's own address is out of reach
        run: "! (echo >/dev/tcp/192.0.2.7/7411)"
"""
OWN_ADDRESS = "ip address replace 192.0.2.7/32 dev lo && echo >/dev/tcp/192.0.2.7/7411"
DEPENDABOT_CLONE = """\
set -e
git init --quiet --initial-branch main bump && cd bump && mv ../untrusted.yml . && git add .
git -c user.name=alice -c user.email=alice@example.com commit --quiet --message Start
sudo cp -r .git /srv/bump.git && sudo chown -R coterie /srv/bump.git && git remote add origin /srv/bump.git
coterie repository add /srv/bump.git
git switch --quiet --create dependabot/pip/trio
"""
SMALL_ROOT = """\
set -e
mkdir -p /srv/small/usr && cd /srv/small && ln -s usr/bin usr/lib usr/lib64 .
programs=$(which sh env tail sleep cat)
cp -L --parents $programs $(ldd $programs | grep -o '/lib[^ ]*' | sort -u | sed 's#^#/usr#') .
tar -cf /srv/small.tar . && cd /
"""
IMPORT_AS_SERVICE = (
    "runuser -u coterie -- env -i PATH=$PATH HOME=/var/lib/coterie podman import --quiet /srv/small.tar localhost/small"
)
DATA_ON_DISK = f"""\
set -e
for directory in /var/lib/coterie /home/alice/.local/state; do
    mkdir -p $directory {DISK}$directory && mount --bind {DISK}$directory $directory
done
chown -R alice: /home/alice
"""
IMAGE_JOB = """\
on: push
jobs:
  inside:
    runs-on: ubuntu-latest
    steps: [{run: 'test ! -e /usr/bin/systemctl && echo "$USER is in the image"', shell: sh}]
"""
CONTAINER_JOB = """\
on: push
jobs:
  inside:
    runs-on: ubuntu-latest
    container: localhost/small
    steps: [{run: test ! -e /etc/passwd}]
"""
DOCKER_JOB = """\
on: push
jobs:
  build:
    runs-on: ubuntu-latest
    steps:
      - run: docker import /srv/small.tar localhost/base
      - run: printf 'FROM localhost/base\\nRUN echo built >/note\\n' >Dockerfile && docker build --tag app .
      - run: docker network create backend && docker run --detach --name app --network backend -p 80:80 app sleep 600
      - run: test "$(docker exec app cat /note)" = built
      - run: docker run --privileged -v /:/host app sh -c 'test -e /host/etc/passwd && test ! -e /host/home/alice'
"""
STAND_IN_GPUS = """\
set -e
for name in nvidiactl nvidia0 nvidia1; do mknod -m 666 /dev/$name c 1 3; done
printf '#!/bin/sh\\necho "0, GPU-a, Stand-in, 1024"; echo "1, GPU-b, Stand-in, 1024"\\n' > /usr/local/bin/nvidia-smi
chmod 755 /usr/local/bin/nvidia-smi
"""
GPU_JOB = """\
on: push
jobs:
  compute:
    runs-on: gpu
    steps: [{run: 'test "$CUDA_VISIBLE_DEVICES" = GPU-a && cat /dev/nvidiactl /dev/nvidia0 && test ! -e /dev/nvidia1'}]
"""
SSH_SETUP = """\
set -e
ssh-keygen -qt ed25519 -N '' -f ~/.ssh/id_ed25519
cp ~/.ssh/id_ed25519.pub ~/.ssh/authorized_keys
printf 'HostName 127.0.0.1\\nStrictHostKeyChecking no\\nLogLevel ERROR\\n' >~/.ssh/config
sudo install -d -o bob /home/bob/.ssh /home/bob/.config /home/bob/.config/coterie
sudo install -o bob ~/.ssh/authorized_keys /home/bob/.ssh/
printf 'listen: [/ip4/127.0.0.1/tcp/7511]\\npublic_network: false\\nlocal_discovery: false\\n' |
    sudo -u bob tee /home/bob/.config/coterie/coterie.yaml
"""
LONG_JOB = """\
on: push
jobs:
  long:
    runs-on: ubuntu-latest
    steps: [{run: sleep 20}]
"""


def read_manual_commands() -> dict[str, list[str]]:
    """The commands in the `sh` blocks of docs/operation/service.md, by heading."""
    commands: dict[str, list[str]] = {}
    heading = ""
    fence: str | None = None
    for line in (ROOT / "docs/operation/service.md").read_text(encoding="utf-8").splitlines():
        if line.startswith("```"):
            fence = line.removeprefix("```") if fence is None else None
        elif fence == "sh":
            commands.setdefault(heading, []).append(line)
        elif fence is None and line.startswith("#"):
            heading = line.lstrip("# ")
    return commands


def unpack(archive: bytes, folder: Path) -> None:
    """Extract a source tree and make alice its owner."""
    with tarfile.open(fileobj=BytesIO(archive)) as tar:
        tar.extraction_filter = getattr(tarfile, "data_filter", None)  # missing in Debian 12's Python 3.11.2
        tar.extractall(folder)
    shutil.chown(folder, 1000, 1000)
    for path in folder.rglob("*"):
        shutil.chown(path, 1000, 1000)


def archive_working_tree() -> bytes:
    """Return a tar archive of the working tree, including uncommitted changes."""
    names = subprocess.run(
        ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"],
        cwd=ROOT,
        capture_output=True,
        check=True,
    ).stdout.split(b"\0")
    buffer = BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for name in map(bytes.decode, names):
            if name and (ROOT / name).exists():
                tar.add(ROOT / name, name)
    return buffer.getvalue()


def submit(one: Machine, workflow: str) -> str:
    """Submit a workflow as alice and return the run id."""
    (one.root / "home/alice/ci.yml").write_text(workflow, encoding="utf-8")
    return str(json.loads(one.run("coterie submit ci.yml --json", show=False))["run"])


def wait_for(one: Machine, run: str, status: str) -> dict[str, object]:
    """Wait until the run's first job has `status`, and return the job."""
    until = time.monotonic() + RUN_S_MAX
    while time.monotonic() < until:
        (job,) = json.loads(one.run(f"coterie status {run} --json || true", show=False))["jobs"]
        if job["status"] == status:
            return dict(job)
        if job["status"] in ("failure", "cancelled"):
            break
        time.sleep(1.0)
    one.run(f"coterie explain {run}; coterie logs {run}; coterie doctor; true")
    raise CheckFailed(f"run {run} did not reach status {status}")


def expect(text: str, pattern: str) -> None:
    """Raise CheckFailed if the text does not match the pattern."""
    if not re.search(pattern, text):
        raise CheckFailed(f"{pattern!r} is missing")


def check_jobs(one: Machine) -> None:
    """Check that a job runs, and that it is sandboxed."""
    run = submit(one, JOB)
    wait_for(one, run, "success")
    expect(one.run(f"coterie logs {run} look"), r"Isolation: bwrap")


def check_untrusted_jobs(one: Machine) -> None:
    """Check that the unit allows the strict sandbox."""
    one.run(OWN_ADDRESS, "root")
    run = json.loads(one.run("cd bump && coterie submit untrusted.yml --json", show=False))["run"]
    wait_for(one, run, "success")
    expect(one.run(f"coterie logs {run} look"), r"Isolation: bwrap, strict")


def check_gpus(one: Machine) -> None:
    """Check that a GPU job waits until `--gpus` reveals the devices, and then gets one card."""
    one.run(STAND_IN_GPUS, "root")
    one.run("sudo coterie restart")
    run = submit(one, GPU_JOB)
    expect(one.run(f"coterie explain {run}"), "does not offer gpu")
    one.run("sudo coterie service install --gpus")
    wait_for(one, run, "success")


def check_fresh_install(one: Machine) -> None:
    """Run every command of the manual as a new user."""
    pages = read_manual_commands()
    unpack(archive_working_tree(), one.root / "home/alice/coterie")
    one.run(INSTALL)
    for command in pages["Run the daemon as a service"]:
        one.run(command)
    expect(one.run("coterie status", "bob", 69), "sudo usermod -aG coterie bob")
    one.run("sudo coterie service install")
    one.run("sudo coterie config set slots 3 && sudo coterie restart && systemctl is-active coterie")
    expect(one.run("coterie status"), "3 of 3 slots free")
    check_jobs(one)
    (one.root / "home/alice/untrusted.yml").write_text(UNTRUSTED_JOB, encoding="utf-8")
    one.run(DEPENDABOT_CLONE)
    check_untrusted_jobs(one)
    run = submit(one, LONG_JOB)
    wait_for(one, run, "running")
    one.stop()
    one.start()
    job = wait_for(one, run, "success")
    expect(str(job["attempt"]), "2")
    check_gpus(one)
    one.run("sudo coterie service install --containers")
    expect(one.run("coterie status"), r"labels .*\bcontainers\b")
    one.run(SMALL_ROOT + IMPORT_AS_SERVICE, "root")
    wait_for(one, run := submit(one, CONTAINER_JOB), "success")
    expect(one.run(f"coterie logs {run}"), "podman, in the job's sandbox")
    wait_for(one, submit(one, DOCKER_JOB), "success")
    expect(one.run("coterie doctor"), "✓ containers")
    check_untrusted_jobs(one)
    one.run("sudo coterie service uninstall --purge")
    one.run("test ! -e /var/lib/coterie && test ! -e /opt/coterie && ! getent group coterie")
    for command in pages["Run as a user service"]:
        one.run(command)
    check_jobs(one)
    one.run("coterie service uninstall --user")


def check_images(one: Machine) -> None:
    """Check that the system service and a user's local run have the same image, although they share no files."""
    unpack(archive_working_tree(), one.root / "home/alice/coterie")
    one.run(DATA_ON_DISK + SMALL_ROOT, "root")
    one.run(INSTALL)
    for command in read_manual_commands()["Run the daemon as a service"]:
        one.run(command)
    one.run("podman import --quiet /srv/small.tar small && podman save --quiet --output small.tar small", "alice")
    one.run("coterie image set ubuntu-latest small.tar && rm small.tar && podman rmi --all")
    wait_for(one, run := submit(one, IMAGE_JOB), "success")
    outputs = [one.run(f"coterie logs {run}"), one.run("mkdir app && mv ci.yml app && cd app && coterie run ci.yml")]
    image = json.loads(one.run("coterie image list --json"))["images"][0]["variants"][0]["digest"]
    for output in outputs:
        expect(output, "runner is in the image")
        expect(output, image.removeprefix("sha256:")[:12])


def check_peer_add(one: Machine) -> None:
    """Add bob with a user service and alice with the system service, from a wheel. Both return after a reboot."""
    unpack(archive_working_tree(), one.root / "home/alice/coterie")
    one.run(INSTALL)
    one.run(SSH_SETUP)
    client = one.run("readlink ~/.local/bin/coterie").strip()
    expect(output := one.run(f"{client} peer add bob@home"), "founded the coterie as home, and has run a job")
    expect(output, r"\A(?!(?s:.*)at boot)")
    client += " --socket ssh://bob@home"
    expect(one.run(f"{client} peer add --system --server office"), "joined, and has run a job")
    one.run(f"echo >>{Path(client.split()[0]).parents[1]}/share/coterie/testnet.yaml")
    expect(one.run(f"{client} peer upgrade bob@home office"), "(?s)upgraded from.*upgraded from")
    one.stop()
    one.start()
    expect(one.run("ssh office coterie status"), "office is up")
    one.run("until test -S /run/user/$(id -u bob)/coterie/control.sock; do sleep 1; done", "root")  # without a login
    one.run(f"mkdir empty && cd empty && touch file && {client} exec --on office -- true")
    one.run("ssh bob@home 'PATH=.local/bin:$PATH; coterie service uninstall --user && coterie up -d'")
    expect(one.run("ssh bob@home .local/bin/coterie service install --user"), "(?s)stopped the daemon.*started")


def upgrade(one: Machine) -> None:
    """Install the old release, upgrade it, and check that it keeps its key and its coterie."""
    released = subprocess.run(["git", "archive", RELEASE], cwd=ROOT, capture_output=True, check=True).stdout
    unpack(released, one.root / "home/alice/release")
    unpack(archive_working_tree(), one.root / "home/alice/coterie")
    for command in RELEASE_RECIPE:
        output = one.run(command)
        if match := re.search(r"^12D3KooW\w+$", output, re.MULTILINE):
            peer = match[0]
    one.run(INSTALL)
    one.run("sudo ~/.local/bin/coterie service install")
    expect(one.run("sudo coterie status"), peer)
    one.run("sudo usermod -aG coterie alice")
    check_jobs(one)


@contextmanager
def hold_exclusive_lock() -> Generator[None]:
    """Hold an exclusive lock, clean up after killed runs, and exit cleanly on SIGTERM."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended"))
    CACHE.mkdir(exist_ok=True)
    with open(CACHE / "lock", "w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            sys.exit("another `make service-test` is already running")
        for leftover in (*CACHE.glob("run-*"), *CACHE.glob("image-new-*")):
            remove_cgroups(leftover.name)
            shutil.rmtree(leftover)
        yield


def main() -> None:
    """Run the named scenarios, or all of them, each on a fresh machine."""
    image = ensure_image()
    scenarios = {
        "first_day": check_fresh_install,
        "images": check_images,
        "upgrade": upgrade,
        "peer_add": check_peer_add,
    }
    failed = 0
    for name in sys.argv[1:] or scenarios:
        print(f"== {name}", flush=True)
        with tempfile.TemporaryDirectory(prefix="run-", dir=CACHE) as scratch:
            try:
                with boot_machine(image, Path(scratch)) as instance:
                    scenarios[name](instance)
            except CheckFailed as error:
                failed += 1
                print(f"FAILED: {error}", flush=True)
    print(f"{len(sys.argv[1:] or scenarios) - failed} passed, {failed} failed")
    sys.exit(bool(failed))


with hold_exclusive_lock():
    main()
