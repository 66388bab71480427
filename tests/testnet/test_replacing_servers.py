"""All three servers are replaced while pushes arrive. One is killed, and another's disk fills up on the way."""

import os
import shutil
from collections import Counter
from contextlib import ExitStack

import pytest

from support.gitea import ORGANIZATION, serve_gitea
from support.job_images import build_system, write_docker_archive
from support.real_daemon import until
from support.server_team import WAIT_S_MAX, ServerTeam, run
from support.small_disk import tmpfs
from testnet.test_notifications import hook  # noqa: F401

pytestmark = [
    pytest.mark.nightly,
    pytest.mark.daemons,
    pytest.mark.system,
    pytest.mark.needs_sandbox,
    pytest.mark.needs_tool("gitea"),
    pytest.mark.needs_tool("busybox"),
]

INCIDENT_S_MAX = 480.0
CI = """
on: push
jobs:
  build:
    runs-on: ubuntu-latest
    steps:
      - run: echo "built $GITHUB_SHA" | tee release
      - uses: actions/upload-artifact@v4
        with: {name: release, path: release}
  deploy:
    needs: build
    runs-on: ubuntu-latest
    steps:
      - uses: actions/download-artifact@v4
        with: {name: release}
      - run: echo "deployed $(cat release) with $(/opt/tools/tool)"
"""


@pytest.mark.usefixtures("short_leases")
def test_replacing_every_server_loses_nothing(tmp_path, hook) -> None:  # noqa: F811
    commits = []

    def push() -> None:
        commits.append(team.push({"version": str(len(commits)), ".github/workflows/ci.yml": CI}))

    def wait_for_result() -> str:
        run_id = team.wait_for_run(commits[-1])
        assert team.admin.wait_until_finished(run_id, WAIT_S_MAX)["status"] == "success"
        statuses = ["success", "success"]
        until(
            lambda: list(gitea.get_statuses(f"{ORGANIZATION}/shop", commits[-1]).values()), statuses.__eq__, WAIT_S_MAX
        )
        return run_id

    def set_image(version: str) -> None:
        write_docker_archive(tmp_path / "image.tar", [build_system(version)])
        run(team.admin, "image", "set", "ubuntu-latest", tmp_path / "image.tar")

    def count_incidents() -> Counter:
        return Counter(request["title"] for request in hook.requests if request["kind"] != "changes")

    with serve_gitea() as gitea, tmpfs(tmp_path / "office", "size=1g,mode=700"), ExitStack() as stack:
        team = ServerTeam(tmp_path, gitea, stack, isolation="bwrap")
        office = team.admin
        team.share()
        run(office, "config", "set", "--shared", "notify", hook.url)
        set_image("old")
        second = team.add_server("second")
        third = team.add_server("third")
        team.wait_for_voters("office", "second", "third")
        push()
        pinned = wait_for_result()
        run(office, "workflow", "keep", pinned)
        set_image("new")

        team.admin = second  # a full machine cannot store the plans in which the test looks for commits
        with (office.data_dir / "filler").open("wb") as filler:
            os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(office.data_dir).free - 16 * 2**20)
        push()
        wait_for_result()
        until(lambda: run(second, "peer", "list").text, lambda text: "its disk is nearly full" in text, 60)
        push()
        third.kill()
        wait_for_result()
        incidents = ("office cannot work: its disk is nearly full", "third is down")
        until(count_incidents, lambda counts: len(counts) == 2, INCIDENT_S_MAX)
        (office.data_dir / "filler").unlink()
        team.admin = office

        push()
        assert "no finished job has lost" in run(office, "peer", "remove", "third", "--yes").text
        fourth = team.add_server("fourth")
        wait_for_result()
        team.wait_for_voters("office", "second", "fourth")

        fifth = team.add_server("fifth")
        push()
        run(office, "peer", "drain", "second")
        run(office, "peer", "remove", "second", "--hand-over", "--yes")
        second.stop()
        wait_for_result()
        team.wait_for_voters("office", "fourth", "fifth")

        sixth = team.add_server("sixth")
        run(office, "peer", "role", "fourth", "--add", "admin")
        run(office, "peer", "heir", "fourth")
        push()
        run(office, "peer", "drain")
        assert "other machines have all" in run(office, "leave", "--yes").text
        office.stop()
        team.admin = fourth
        wait_for_result()
        team.wait_for_voters("fourth", "fifth", "sixth")

        for server in (fourth, fifth, sixth):
            until(lambda: server.client.get("/v1/disk")["single_copies"]["files"], (0).__eq__, WAIT_S_MAX)  # noqa: B023
        for commit in commits:
            [run_id] = team.list_runs(commit)
            log = run(sixth, "logs", run_id).text
            assert log.count(f"built {commit}") == 2, log
        rollback = fourth.run_command("rerun", pinned, "--job", "deploy").stdout.strip()
        assert fourth.wait_until_finished(rollback, WAIT_S_MAX)["status"] == "success"
        assert f"deployed built {commits[0]} with tool old" in run(fourth, "logs", rollback).text
        until(count_incidents, lambda counts: len(counts) >= 4, WAIT_S_MAX)
        assert count_incidents() == Counter((*incidents, *(f"Resolved: {title}" for title in incidents)))
