"""Runs rootless Podman as root of a user namespace that has the users of a job.

- `serve PODMAN STORAGE [STORE...]` is a job's container engine. It runs inside the job's sandbox, and serves the Docker
  API on the listening socket that it inherits as descriptor 3. The images of each STORE are available read-only.
- `store PODMAN STORE ARGUMENT...` runs a Podman command on an image store, outside any sandbox. The files get the
  owners and the format that the engines of jobs expect.
- `measure DIRECTORY` prints the disk usage of a directory that has files of those users, in bytes.

Podman cannot create the namespace itself, because a job is not allowed to run newuidmap(1).
"""

import json
import os
import shutil
import signal
import socket
import sys
import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from http.client import HTTPException
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from coterie.actions.runner.job_helpers.engine.api_adapter import ApiAdapter
from coterie.actions.runner.job_helpers.engine.entry import ENTRY_FILE, JOB_ADDRESS, describe_entry
from coterie.actions.runner.job_helpers.engine.health_checks import check_health
from coterie.actions.runner.job_helpers.engine.podman_api import PodmanApi
from coterie.actions.runner.job_helpers.engine.removal_waits import RemovalWaits
from coterie.sandbox.hosted_paths import ENGINE_RUNTIME_DIR
from coterie.sandbox.processes.image_root import use_machine_programs
from coterie.sandbox.processes.overlayfs import create_overlay
from coterie.sandbox.processes.system_calls import (
    CLONE_NEWCGROUP,
    CLONE_NEWNS,
    MS_NODEV,
    MS_NOSUID,
    MS_PRIVATE,
    MS_RDONLY,
    MS_REC,
    die_with_parent,
    mount,
    unshare,
)
from coterie.sandbox.processes.users import enter_engine_namespace

_Tables = Mapping[str, Mapping[str, object]]
_LISTENER_FD: Final = 3
_ANY_ORDINARY_USER: Final = "1000"
_CGROUP_DIR: Final = "/sys/fs/cgroup"
_STORE_RUNTIME_DIR: Final = "/dev/shm"
"""Any short path would do. Podman rejects long ones, because it creates sockets there."""
_REGISTRIES: Final = """
unqualified-search-registries = ["docker.io"]
[[registry]]
location = "localhost"
insecure = true
[[registry]]
location = "127.0.0.1"
insecure = true
"""
"""Docker's defaults."""
_CONTAINER_HOOK: Final = f"""
import json, resource, sys
container = json.load(sys.stdin)
process = container["process"]
for limit in process.get("rlimits", ()):
    if hasattr(resource, limit["type"]) and (highest := resource.getrlimit(getattr(resource, limit["type"]))[1]) >= 0:
        limit.update(soft=min(limit["soft"], highest), hard=min(limit["hard"], highest))
if "oomScoreAdj" in process:
    with open("/proc/self/oom_score_adj") as score:
        process["oomScoreAdj"] = max(process["oomScoreAdj"], int(score.read()))
networks = [space.get("path", "") for space in container["linux"]["namespaces"] if space["type"] == "network"]
if networks and not networks[0].startswith("/proc/"):  # that would be another container's
    container["linux"].setdefault("sysctl", dict()).setdefault("net.ipv4.ip_unprivileged_port_start", "0")
marker = dict(type="bind", source="{ENGINE_RUNTIME_DIR}/dockerenv", destination="/.dockerenv", options=["bind"])
container["mounts"].insert(0, marker)
for mount in container["mounts"]:
    if mount.get("type") == "sysfs":
        mount["options"] = ["nosuid", "noexec", "nodev", "ro"]
    elif mount.get("type") == "tmpfs":
        mount["options"] = [part for option in mount.get("options", ()) for part in option.split(";")]
    elif mount["destination"] == "/etc/hosts" and mount["source"].endswith("/userdata/hosts"):
        with open(mount["source"], "r+b") as hosts:
            address = b"{JOB_ADDRESS}" if networks else b"127.0.0.1"
            content = (b"\\n" + hosts.read()).replace(b"\\nhost-gateway\\t", b"\\n%b\\t" % address)[1:]
            hosts.seek(0)
            hosts.write(content)
            hosts.truncate()
json.dump(container, sys.stdout)
"""
"""Adapts a container before it is created.

A privileged container asks for a writable /sys, and would not start because the job's is read-only. Podman 4.3 writes
the `host-gateway` of `--add-host` to /etc/hosts in place of an address. A container that asks for higher limits or a
lower OOM score than the job has would not start either, so it gets the job's. As with Docker, any user can listen on a
low port of the container's own network, and /.dockerenv exists. For the options of a tmpfs, see container_settings.py.
"""


def main() -> None:
    mode, *arguments = sys.argv[1:]
    enter_engine_namespace(is_in_job=mode == "serve")
    if mode == "measure":
        os.execvp("du", ["du", "--summarize", "--block-size=1", "--", *arguments])
    podman, storage, *arguments = arguments
    unshare(CLONE_NEWNS)
    mount("", "/", MS_REC | MS_PRIVATE)
    if mode == "serve":
        use_machine_programs(podman)
        with open(ENTRY_FILE, "w", encoding="utf-8") as entry:
            variables = _configure(Path(ENGINE_RUNTIME_DIR), storage, arguments)
            variables["HOME"] = _create_home(Path(ENGINE_RUNTIME_DIR))
            entry.write(description := describe_entry(podman, variables))
        Path(ENTRY_FILE).write_text(description, encoding="utf-8")
        sys.exit(_serve(podman, {**os.environ, **variables}))
    variables = _configure(Path(_STORE_RUNTIME_DIR), storage, ())
    os.execve(podman, [podman, "--root", storage, *arguments], {**os.environ, **variables})


def _configure(runtime_dir: Path, storage: str, stores: Sequence[str]) -> dict[str, str]:
    """Write Podman's settings to a new file system on `runtime_dir`, and return the variables that select them."""
    mount("tmpfs", str(runtime_dir), MS_NOSUID | MS_NODEV, "mode=700")
    _mount_cgroups()
    has_pasta = shutil.which("pasta") is not None
    settings: _Tables = {
        "containers": {
            "cgroups": "disabled",
            "keyring": False,
            "label": False,
            "log_driver": "k8s-file",
            "host_containers_internal_ip": "" if has_pasta else JOB_ADDRESS,
        },
        "network": {
            "network_backend": "netavark",
            "network_config_dir": f"{runtime_dir}/networks",
            "default_rootless_network_cmd": "pasta" if has_pasta else "slirp4netns",
        },
        "engine": {
            "cgroup_manager": "cgroupfs",
            "events_logger": "file",
            "events_logfile_max_size": "0",  # a reader can miss events when the file is rotated
            "lock_type": "file",
            "network_cmd_options": ["allow_host_loopback=true"],  # the engine's host is the job
            "runtime": "crun",
            "hooks_dir": [f"{runtime_dir}/hooks"],
            "tmp_dir": f"{runtime_dir}/libpod/tmp",
        },
    }
    hook = {"path": sys.executable, "args": [sys.executable, "-I", "-S", "-c", _CONTAINER_HOOK]}
    (runtime_dir / "dockerenv").touch()
    (runtime_dir / "hooks").mkdir()
    (runtime_dir / "hooks/container.json").write_text(
        json.dumps({"version": "1.0.0", "hook": hook, "when": {"always": True}, "stages": ["precreate"]}),
        encoding="utf-8",
    )
    storage_settings: _Tables = {
        "storage": {
            "driver": _select_driver(storage),
            "graphroot": storage,
            "rootless_storage_path": storage,
            "runroot": f"{runtime_dir}/containers",
        },
        "storage.options": {"additionalimagestores": list(stores)},
    }
    return {
        "CONTAINERS_CONF": _write_settings(runtime_dir / "containers.conf", settings),
        "CONTAINERS_STORAGE_CONF": _write_settings(runtime_dir / "storage.conf", storage_settings),
        "XDG_RUNTIME_DIR": str(runtime_dir),
        # `podman unshare` sets these for the Podman commands that run in its namespace.
        "_CONTAINERS_USERNS_CONFIGURED": "done",
        "_CONTAINERS_ROOTLESS_UID": _ANY_ORDINARY_USER,
        "_CONTAINERS_ROOTLESS_GID": _ANY_ORDINARY_USER,
    }


def _mount_cgroups() -> None:
    """Show the job's cgroup as a read-only cgroup v2 hierarchy, without which Podman 6 does not start.

    Containers get no cgroups of their own, so the job's limits apply to them.
    """
    unshare(CLONE_NEWCGROUP)
    mount("tmpfs", _CGROUP_DIR, MS_NOSUID | MS_NODEV, "size=1m")  # a file system cannot be mounted directly on itself
    mount("cgroup2", _CGROUP_DIR, MS_RDONLY | MS_NOSUID | MS_NODEV)


def _select_driver(storage: str) -> str:
    """Return `overlay` if the file system can hold overlay mounts, and otherwise `vfs`, which copies every layer."""
    with TemporaryDirectory(dir=os.path.dirname(storage)) as directory:
        os.mkdir(lower := f"{directory}/lower")
        try:
            os.close(create_overlay(lower, f"{directory}/probe"))
        except OSError:
            return "vfs"
    return "overlay"


def _write_settings(file: Path, tables: _Tables) -> str:
    """Write a TOML file and return its path."""
    with file.open("w", encoding="utf-8") as output:
        for name, table in tables.items():
            output.write(f"[{name}]\n")
            output.writelines(f"{key} = {json.dumps(value, ensure_ascii=False)}\n" for key, value in table.items())
    return str(file)


def _create_home(runtime_dir: Path) -> str:
    (registries := runtime_dir / "home/.config/containers/registries.conf.d").mkdir(parents=True)
    (registries / "docker.conf").write_text(_REGISTRIES, encoding="utf-8")
    return str(runtime_dir / "home")


def _serve(podman: str, env: Mapping[str, str]) -> int:
    """Run the service until it exits, and return its exit code."""
    api = PodmanApi(f"{env['XDG_RUNTIME_DIR']}/podman.sock")
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(api.socket_path)
        listener.listen(socket.SOMAXCONN)
        if (service := os.fork()) == 0:
            die_with_parent(signal.SIGKILL)
            os.dup2(listener.fileno(), _LISTENER_FD)
            activation = {"LISTEN_FDS": "1", "LISTEN_PID": str(os.getpid())}  # see sd_listen_fds(3)
            os.execve(podman, [podman, "system", "service", "--time=0"], {**env, **activation})
    waits = RemovalWaits()
    adapter = ApiAdapter(api, waits)
    threading.Thread(target=_accept, args=(socket.socket(fileno=_LISTENER_FD), adapter), daemon=True).start()
    with suppress(ConnectionError, HTTPException):  # the service has exited, and its output says why
        for event in api.follow_events():
            waits.record(event)
            if event["Action"] == "start":
                threading.Thread(target=check_health, args=(api, event["id"]), daemon=True).start()
    os.kill(service, signal.SIGKILL)  # without its events, clients would wait forever
    return os.waitstatus_to_exitcode(os.waitpid(service, 0)[1])


def _accept(listener: socket.socket, adapter: ApiAdapter) -> None:
    while True:
        threading.Thread(target=adapter.serve, args=(listener.accept()[0],), daemon=True).start()


if __name__ == "__main__":
    main()
