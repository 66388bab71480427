"""Runs config/examples/application twice at once through an ordinary user's daemon, with real servers on loopback.

With an image, a machine with another distribution takes part. Each has one slot, so each must test and deploy once.
"""

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

import httpx
import pytest

from coterie.app.init_and_join import init_coterie, join
from support import ordinary_user, other_debian
from support.daemon_with_history import OFFLINE_SETTINGS
from support.git_repository import WorkTree
from support.image_registry import PASSWORD, USER, serve_registry
from support.job_engine import NEEDS_JOB_ENGINE
from support.job_images import build_system, write_docker_archive
from support.oidc_harness import ISSUER
from support.postgres_image import push_postgres_image
from support.real_daemon import DaemonProcess, kill_on_exit, until
from support.ssh_server import serve_ssh
from support.vault import serve_vault
from testnet.test_images import wait_for_image
from testnet.test_job_tokens import add_repository, list_runs

pytestmark = [
    *NEEDS_JOB_ENGINE,
    *map(pytest.mark.needs_tool, ("curl", "jq", "ssh", "sshd", "vault")),
    pytest.mark.daemons,
    pytest.mark.nightly,
]

EXAMPLE = Path(__file__).resolve().parents[2] / "config/examples/application"
NAMES = ("first", "second")
DEADLINE_S = 600.0
RECORD_AND_MEET = """
echo "$SSH_ORIGINAL_COMMAND" >>deployments
timeout 300 sh -c 'until [ "$(wc -l <deployments)" = 2 ]; do sleep 0.1; done'
"""
"""Each deployment waits for the other, so they succeed only if they run at the same time."""


@pytest.fixture
def top() -> Iterator[Path]:
    with TemporaryDirectory(dir="/tmp") as name:  # other users cannot reach tmp_path
        os.chown(name, ordinary_user.NOBODY, ordinary_user.NOBODY)
        yield Path(name)


def create_repository(directory: Path) -> WorkTree:
    """Return a clone of a new bare repository, with the example as a commit that has not been pushed."""
    work = WorkTree.create(directory.with_suffix(".work"))
    work.commit({"README.md": ""})
    work.git("clone", "--quiet", "--bare", "--no-hardlinks", ".", str(directory))
    work.git("remote", "add", "origin", str(directory))
    work.git("config", "remote.origin.receivepack", f"git -c safe.directory={directory} receive-pack")
    shutil.copytree(EXAMPLE, work.directory, dirs_exist_ok=True)
    work.git("add", "--all")
    work.commit({})
    return work


def join_other_debian(inviter: DaemonProcess, home: Path, ids_dir: Path) -> DaemonProcess:
    ids_dir.mkdir()
    wrapper = ordinary_user.build_wrapper(ids_dir, other_debian.ensure_root())
    join(
        home / "other", inviter.client.invite({"roles": ["work"], "uses": 1, "valid_s": 600.0})["token"], "other", (), 1
    )
    subprocess.run(["chown", "-R", f"{ordinary_user.NOBODY}:{ordinary_user.NOBODY}", home], check=True)
    return DaemonProcess(home / "other", wrapper=wrapper, settings=inviter.settings, env={"PATH": other_debian.PATH})


@pytest.mark.parametrize("has_image", [False, True], ids=["machine", "image"])
def test_the_example_is_tested_built_and_deployed_twice_at_once(has_image, top, tmp_path, monkeypatch):
    monkeypatch.setenv("COTERIE_CONTAINER_ENGINE", "none")  # steps must not need the machine's engine
    home = top / "home"
    init_coterie(home / "data", "example")
    clones = {name: create_repository(home / f"{name}.git") for name in NAMES}
    owned = [home / "data", *(home / f"{name}.git" for name in NAMES)]
    subprocess.run(["chown", "-R", f"{ordinary_user.NOBODY}:{ordinary_user.NOBODY}", *owned], check=True)
    os.chown(home, ordinary_user.NOBODY, ordinary_user.NOBODY)
    settings = {"isolation": "bwrap", "repository_interval_s": 1, "action_url": ""}
    settings |= OFFLINE_SETTINGS | {"slots": 1 if has_image else 2}
    daemon = DaemonProcess(home / "data", wrapper=ordinary_user.build_wrapper(tmp_path), settings=settings)
    with ExitStack() as stack:
        stack.enter_context(kill_on_exit(daemon.start()))
        mirror = stack.enter_context(serve_registry(tmp_path / "mirror"))
        registry = stack.enter_context(serve_registry(tmp_path / "registry", has_login=True))
        vault = stack.enter_context(serve_vault(tmp_path / "vault"))
        server = stack.enter_context(serve_ssh(top / "server", RECORD_AND_MEET))
        variables = {"POSTGRES_IMAGE": push_postgres_image(mirror.address), "REGISTRY_USER": USER}
        variables |= {"VAULT_ADDR": vault.url, "SERVER": server.url}

        daemon.wait_until_ready()
        if has_image:
            layer = build_system(programs=("bash", "curl", "jq", "ssh", "printenv"))
            write_docker_archive(tmp_path / "image.tar", [layer])
            assert daemon.run_command("image", "set", "ubuntu-latest", tmp_path / "image.tar").code == 0
            stack.enter_context(kill_on_exit(join_other_debian(daemon, top / "other", tmp_path / "other").start()))
            wait_for_image(daemon, 2)
        for name in NAMES:
            add_repository(daemon, home / f"{name}.git")
        assert daemon.run_command("oidc", "--enable", "--issuer", ISSUER, "--export", tmp_path / "public").code == 0
        vault.trust(tmp_path / "public")
        subjects = daemon.client.get("/v1/oidc")["subjects"]
        for name, (repository, subject) in zip(NAMES, sorted(subjects.items()), strict=True):
            secret = {"ssh_key": server.private_key, "known_hosts": server.known_hosts}
            vault.add_role(name, f"{subject}:environment:production", secret)
            for key, value in {**variables, "IMAGE": f"{registry.address}/{name}", "VAULT_ROLE": name}.items():
                daemon.client.set_value("variable", key, "", value, repository)
            daemon.client.set_value("secret", "REGISTRY_PASSWORD", "", PASSWORD, repository)

        for work in clones.values():
            work.git("push", "--quiet", "origin", "main")
        ids = until(lambda: list_runs(daemon), lambda runs: len(runs) == 2, DEADLINE_S)
        runs = [daemon.wait_until_finished(run, DEADLINE_S) for run in ids]
        logs = [daemon.run_command("logs", run).stdout for run in ids]
        assert [run["status"] for run in runs] == ["success", "success"], "\n".join(logs)
        assert all("The guestbook lists each guest once." in log for log in logs)
        assert [log.count("Image: sha256:") for log in logs] == [3 * has_image] * 2
        tests = [job for run in runs for job in run["jobs"] if job["id"] == "test"]
        assert len({job["peer"] for job in tests}) == 1 + has_image
        assert max(job["started_at"] for job in tests) < min(job["ended_at"] for job in tests)

        expected = set()
        for name, work in clones.items():
            manifest = httpx.get(
                f"http://{registry.address}/v2/{name}/manifests/{work.git('rev-parse', 'HEAD')}",
                headers={"accept": "application/vnd.docker.distribution.manifest.v2+json"},
                auth=(USER, PASSWORD),
                trust_env=False,
            )
            image = f"{registry.address}/{name}@{manifest.headers['docker-content-digest']}"
            expected.add(f"docker run --rm --env-file guestbook.env {image} migrate")
        assert set((top / "server/deployments").read_text().splitlines()) == expected
