"""Tests an engine workflow that is distributed over three real daemons and survives the loss of one."""

import os
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Literal

import pytest

from coterie.client.client import Client
from coterie.client.run import Run, RunFailed
from coterie.engine.distributed.document import collect_outputs
from coterie.engine.files.reader import read_workflow_text
from coterie_protocols.errors import UserError
from support.real_daemon import SHORT_LEASE, ThreeDaemonCluster, kill_on_exit, until

pytestmark = pytest.mark.daemons

RUN_S_MAX = 120.0

ETL = """coterie: 1
name: ETL
inputs:
  count: {type: integer, default: 4}
  folder: {required: true}
steps:
  fetch:
    type: process
    function: flows.etl:fetch
    args: ["${{ inputs.count }}", "${{ inputs.folder }}"]
    retry: {max_attempts: 3, base_delay: 0s}
  size:
    type: conditional
    needs: fetch
    branches:
      - {name: many, if: "steps.fetch.result[1]", then: [square, count]}
      - {name: few, then: [nothing]}
  square:
    type: map
    needs: fetch
    items: ${{ steps.fetch.result }}
    step: {type: process, function: "flows.etl:square"}
  count: {type: shell, needs: fetch, run: 'echo "it is $COTERIE_RESULT_FETCH on $RUNNER_NAME"', result: text}
  nothing: {type: shell, run: exit 1}
  slow: {type: process, function: "flows.etl:slow", needs: count, args: ["${{ inputs.folder }}"]}
  report: {type: process, function: "flows.etl:report", needs: [square, nothing, slow]}
outputs:
  total: ${{ steps.report.result }}
"""

FUNCTIONS = '''
import os
import time
from pathlib import Path
from coterie.engine.context import current_context

def fetch(count, folder):
    mark = Path(folder, "fetched")
    if not mark.exists():
        mark.touch()
        raise ConnectionError("the shop is closed")
    return list(range(count))

def square(number):
    return number * number

def slow(folder):
    """Record this attempt, then wait for the file `go`."""
    context = current_context()
    with open(Path(folder, "keys"), "a") as keys:
        keys.write(f"{context.idempotency_key} {context.attempt} {os.environ['RUNNER_NAME']}\\n")
    for _ in range(4000):
        if Path(folder, "go").exists():
            return "slept"
        time.sleep(0.01)
    raise TimeoutError("the file `go` was never created")

def report(square, slow):
    return {"squares": square, "slow": slow}
'''


SPEC = read_workflow_text(ETL, "etl.yml")


class EtlCluster(ThreeDaemonCluster):
    """Three peers that run the ETL workflow."""

    def submit(self, tree: Path, placement: Literal["run", "job"], inputs: dict[str, Any]) -> Run:
        """Submit the workflow in `tree`, with `tree` as its source."""
        return Client(self.founder.socket).submit(tree / "etl.yml", inputs, placement=placement, source=tree)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtlCluster]:
    """A cluster of three daemons, killed after the tests."""
    cluster = EtlCluster(tmp_path_factory.mktemp("three"))
    try:
        yield cluster
    finally:
        for daemon in cluster.daemons:
            daemon.kill()


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    """A source tree with the functions in a package."""
    (tmp_path / "tree" / "src" / "flows").mkdir(parents=True)
    (tmp_path / "tree" / "src" / "flows" / "etl.py").write_text(FUNCTIONS)
    (tmp_path / "tree" / "etl.yml").write_text(ETL)
    return tmp_path / "tree"


def read_keys(directory: Path) -> list[list[str]]:
    return (
        [line.split() for line in (directory / "keys").read_text().splitlines()]
        if (directory / "keys").exists()
        else []
    )


TOTAL = {"total": {"squares": [0, 1, 4, 9], "slow": "slept"}}


def test_run_placement_executes_all_steps_on_one_peer(cluster: EtlCluster, tree: Path, tmp_path: Path) -> None:
    (tmp_path / "go").touch()
    submitted = cluster.submit(tree, "run", {"folder": str(tmp_path)})
    run = submitted.wait(RUN_S_MAX).id
    assert submitted.outputs == TOTAL
    assert list(submitted.peers) == ["workflow"]
    assert any("[slow] completed in" in line for line in submitted.logs("workflow"))
    log = cluster.founder.run_command("workflow", "logs", run, "workflow").stdout
    assert "[slow] completed in" in log
    assert read_keys(tmp_path)[0][:2] == [f"{run}/slow", "1"]


def test_failure_is_reported_with_its_cause(cluster: EtlCluster, tree: Path, tmp_path: Path) -> None:
    run = cluster.submit(tree, "job", {"folder": "/nowhere"})
    with pytest.raises(RunFailed, match="fetch"):
        run.wait(RUN_S_MAX)
    assert "FileNotFoundError" in run.errors["fetch"] or "nowhere" in run.errors["fetch"]
    assert run.document["status"] == "failure"


def test_unsupported_steps_are_rejected_with_all_reasons(cluster: EtlCluster, tmp_path: Path) -> None:
    file = tmp_path / "asks.yml"
    file.write_text("coterie: 1\nsteps:\n  a: {type: input, fields: [{name: x}]}\n  b: {type: wait, signal: go}\n")
    client = Client(cluster.founder.socket)
    with pytest.raises(UserError, match=r"(?s)'a'.*'b'"):
        client.submit(file, placement="job")


@pytest.fixture
def own_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtlCluster]:
    """A cluster for a test that kills one of its daemons."""
    cluster = EtlCluster(tmp_path_factory.mktemp("failover"), **SHORT_LEASE)
    with kill_on_exit(*cluster.daemons):
        yield cluster


def test_job_placement_distributes_steps_and_survives_a_killed_peer(
    own_cluster: EtlCluster, tree: Path, tmp_path: Path
) -> None:
    run = own_cluster.submit(tree, "job", {"folder": str(tmp_path)}).id
    (first,) = until(lambda: read_keys(tmp_path), bool, RUN_S_MAX)
    holder = next(daemon for daemon in own_cluster.daemons if daemon.data_dir.name == first[2])
    survivor = next(daemon for daemon in own_cluster.daemons if daemon is not holder)
    held = survivor.wait_for_run(
        run, lambda it: any(job["id"] == "slow" and job["peer"] for job in it["jobs"]), RUN_S_MAX
    )
    job = next(job for job in held["jobs"] if job["id"] == "slow")
    assert job["peer"] == holder.client.status()["peer"]
    os.kill(holder.pid, signal.SIGKILL)
    second = until(lambda: read_keys(tmp_path), lambda keys: len(keys) == 2, RUN_S_MAX)[1]
    (tmp_path / "go").touch()
    finished = survivor.wait_until_finished(run, RUN_S_MAX)

    assert finished["status"] == "success", finished
    # The retry has the same idempotency key and the next attempt number, and runs on another peer.
    assert (first[:2], second[:2]) == ([f"{run}/slow", "1"], [f"{run}/slow", "2"])
    assert first[2] != second[2]
    jobs = {job["id"]: job for job in finished["jobs"]}
    results = Client(survivor.socket).run(run).results
    assert {id_: job["status"] for id_, job in jobs.items() if job["status"] != "success"} == {"nothing": "skipped"}
    assert (results["fetch"], results["square"]) == ([0, 1, 2, 3], [0, 1, 4, 9])
    assert collect_outputs(results, SPEC, "job") == TOTAL
    assert results["count"].startswith("it is [0,1,2,3] on ")
    assert jobs["size"]["outputs"]["arm"] == "many"
    assert jobs["slow"]["attempt"] == 2
    assert len({job["peer"], *(other_job["peer"] for other_job in jobs.values() if other_job["peer"])}) >= 2
    log = survivor.run_command("workflow", "logs", run, "fetch")
    assert "fetch: connection: the shop is closed (attempt 1; retrying in 0.0 s)" in log.stdout, log.stdout
    survivor.assert_store_valid()
