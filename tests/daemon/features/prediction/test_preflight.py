"""Tests for the obstacles that `coterie doctor` and `--dry-run` report in advance."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from coterie.actions.runner.containers.job_engine import HELPER_DIRS
from coterie.actions.runner.job_images.store import JOB_IMAGES_DIR, ImageIndex, JobImageStore
from coterie.features.prediction.doctor import check_container_engine, check_workflows
from coterie.settings.settings import Settings
from support.cli_runner import run_command
from support.container_engine import require_container_engine

WORKFLOW = """
on: [push, issues]
jobs:
  test:
    strategy: {matrix: {os: [ubuntu-latest, windows-latest]}}
    runs-on: ${{ matrix.os }}
    steps:
      - run: |
          echo helm is only mentioned
          cd src && CI=1 bazel test //...
      - uses: actions/setup-dotnet@v4
      - run: sudo apt-get install -y ninja-build && ninja && dotnet test
      - {if: runner.os == 'Windows', shell: pwsh, run: dir}
      - uses: codecov/codecov-action@v5
  database: {runs-on: ubuntu-latest, services: {db: {image: postgres}}, steps: [{run: 'true'}]}
  publish:
    needs: test
    runs-on: [self-hosted, gpu]
    permissions: {id-token: write}
    steps: [{run: 'true', env: {GH_TOKEN: "${{ github.token }}", KEY: "${{ secrets.KEY }}"}}]
"""
KINDS = ["event", "label", "platform", "service", "service", "token", "token", "tool"]


@pytest.fixture
def workflow(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    file = tmp_path / ".github/workflows/ci.yml"
    file.parent.mkdir(parents=True)
    file.write_text(WORKFLOW)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("COTERIE_CONTAINER_ENGINE", "none")
    for module in ("coterie.features.prediction.dry_run", "coterie.features.prediction.doctor"):
        monkeypatch.setattr(f"{module}.get_search_path", lambda _: str(tmp_path))
    return file


@pytest.mark.needs_sandbox
def test_dry_run_lists_each_obstacle_with_its_fix(workflow: Path, capsys: pytest.CaptureFixture[str]) -> None:
    obstacles = run_command(capsys, "run", str(workflow), "--dry-run", "--json").json()["obstacles"]
    assert sorted(obstacle["kind"] for obstacle in obstacles) == KINDS
    text = run_command(capsys, "run", str(workflow), "--dry-run").out
    for expected in ("--skip-other-platforms", "bazel is not installed", "skip_actions: [codecov/", "--label gpu"):
        assert expected in text


@pytest.mark.parametrize(("script", "expected"), [("true", "coterie oidc"), ("npm publish", "trusted publishing")])
def test_the_fix_for_an_identity_token_depends_on_its_use(
    workflow: Path, capsys: pytest.CaptureFixture[str], script: str, expected: str
) -> None:
    job = f"runs-on: ubuntu-latest, permissions: {{id-token: write}}, steps: [{{run: '{script}'}}]"
    workflow.write_text(f"on: push\njobs: {{a: {{{job}}}}}")
    obstacles = run_command(capsys, "run", str(workflow), "--dry-run", "--json").json()["obstacles"]
    assert [expected in item["problem"] + item["fix"] for item in obstacles if item["kind"] == "token"] == [True]


@pytest.mark.parametrize(("event", "count"), [("push", 1), ("release", 0)])
def test_a_skipped_login_needs_no_identity_token(
    workflow: Path, capsys: pytest.CaptureFixture[str], event: str, count: int
) -> None:
    login = f"{{if: github.event_name == '{event}', uses: azure/login@v2}}"
    job = f"runs-on: ubuntu-latest, permissions: {{id-token: write}}, steps: [{login}, {{run: 'true'}}]"
    workflow.write_text(f"on: push\njobs: {{a: {{{job}}}}}")
    obstacles = run_command(capsys, "run", str(workflow), "--dry-run", "--json").json()["obstacles"]
    assert [item["kind"] for item in obstacles].count("token") == count


def test_jobs_that_only_a_missing_label_holds_back_are_inspected(
    workflow: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    workflow.write_text("""
on: push
jobs:
  a: {runs-on: gpu, steps: [{run: 'true'}]}
  b: {needs: a, runs-on: ubuntu-latest, steps: [{run: 'true'}]}
  c: {needs: [b, a], runs-on: ubuntu-latest, steps: [{run: bazel build}]}
  d: {needs: [a, b], runs-on: ubuntu-latest, steps: [{run: mvn test}]}
""")
    text = run_command(capsys, "run", str(workflow), "--dry-run").out
    assert "bazel is not installed" in text
    assert "mvn is not installed" in text


@pytest.mark.needs_sandbox
def test_fixed_obstacles_are_not_reported(
    workflow: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COTERIE_SKIP_ACTIONS", "codecov/*")
    monkeypatch.setenv("COTERIE_SKIP_OTHER_PLATFORMS", "true")
    forecast = run_command(capsys, "run", str(workflow), "--dry-run", "--json", "--job", "publish").json()
    assert [obstacle["kind"] for obstacle in forecast["obstacles"]] == ["tool", "event"]
    assert [job["id"] for job in forecast["jobs"] if job["runs"]] == ["test (ubuntu-latest)"]


def test_local_actions_and_the_workflow_environment_are_inspected(
    workflow: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    Path("build").mkdir()
    steps = "[{run: mvn test, shell: bash}, {uses: ./build}, {uses: codecov/codecov-action@v5}]"
    Path("build/action.yml").write_text(f"runs: {{using: composite, steps: {steps}}}")
    workflow.write_text(
        "on: push\nenv: {GH_TOKEN: '${{ github.token }}'}\njobs: {a: {runs-on: ubuntu-latest, steps: [uses: ./build]}}"
    )
    obstacles = run_command(capsys, "run", str(workflow), "--dry-run", "--json").json()["obstacles"]
    assert sorted(obstacle["kind"] for obstacle in obstacles) == ["service", "token", "tool"]
    checks = check_workflows(Settings(container_engine="none"), None)
    assert sorted(check.name for check in checks) == ["workflow service", "workflow token", "workflow tool"]


def test_the_tools_of_the_machine_do_not_matter_in_an_image(workflow: Path, tmp_path: Path) -> None:
    workflow.write_text("on: push\njobs: {a: {runs-on: ubuntu-latest, steps: [run: mvn test]}}")
    settings = Settings(container_engine="none", data_dir=tmp_path)
    assert [check.name for check in check_workflows(settings, None)] == ["workflow tool"]
    JobImageStore(tmp_path / JOB_IMAGES_DIR).publish(ImageIndex({"ubuntu-latest": "id"}))
    [check] = check_workflows(settings, None)
    assert "the programs in the image of ubuntu-latest were not checked" in repr(check)


@pytest.mark.needs_sandbox
def test_doctor_checks_every_workflow_of_the_repository(workflow: Path) -> None:
    workflow.with_name("broken.yml").write_text("on: push\njob: {}")
    checks = list(check_workflows(Settings(container_engine="none"), None))
    assert all(check.level == "warn" and check.fix for check in checks)
    assert checks[0].value.startswith("broken.yml:")
    assert sorted(check.name.removeprefix("workflow ") for check in checks[1:-1]) == KINDS
    assert (checks[-1].name, checks[-1].value.endswith("not set: KEY")) == ("workflow secret", True)


@pytest.mark.system
@pytest.mark.parametrize("isolation", ["bwrap", pytest.param("host", marks=pytest.mark.nightly)])
def test_doctor_starts_a_container(isolation: str) -> None:
    require_container_engine()
    check = check_container_engine(Settings(container_engine="auto", isolation=isolation))
    assert check.level == "ok", check.value


@pytest.mark.nightly
@pytest.mark.needs_tool("docker")
@pytest.mark.skipif(os.geteuid() != 0, reason="the test replaces a program in a mount namespace")
@pytest.mark.parametrize(
    ("name", "level"), [("aardvark-dns", "bwrap"), ("docker", "bwrap"), ("conmon", "bwrap"), ("aardvark-dns", "host")]
)
def test_doctor_names_a_program_that_is_broken_in_jobs(tmp_path: Path, name: str, level: str) -> None:
    require_container_engine()
    program = shutil.which(name, path=":".join((*HELPER_DIRS, os.environ["PATH"])))
    original, broken = shutil.copy(program, tmp_path) if level == "bwrap" else "true", tmp_path / "broken"
    broken.write_text(f'#!/bin/sh\nexec {original} "$@" 2>&-\n')  # jobs cannot see the original
    broken.chmod(0o755)
    code = (
        "from coterie.features.prediction.doctor import check_container_engine as check;"
        "from coterie.settings.settings import Settings;"
        f"print(check(Settings(container_engine='podman', isolation={level!r})).value)"
    )
    script = 'ip link set lo up && mount --bind "$0" "$1" && exec "$2" -c "$3"'
    command = ["unshare", "--mount", "--net", "sh", "-c", script, broken, program, sys.executable, code]
    assert name in subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, timeout=120).stdout


def test_doctor_reports_an_engine_that_responds_but_starts_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    script = """case $1 in info) echo '{"ServerVersion": "0"}' ;; create) echo no runtime >&2; exit 1 ;; esac"""
    (tmp_path / "docker").write_text(f"#!/bin/sh\n{script}\n")
    (tmp_path / "docker").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    check = check_container_engine(Settings(container_engine="docker", isolation="host"))
    assert (check.level, "no runtime" in check.value) == ("warn", True), check.value


@pytest.mark.parametrize(
    ("permissions", "expected"),
    [("{id-token: write}", "are not available"), ("write-all", "are not available"), ("{}", "may not request")],
)
def test_dry_run_applies_the_permissions_of_a_caller(
    workflow: Path, capsys: pytest.CaptureFixture[str], permissions: str, expected: str
) -> None:
    login = "{runs-on: ubuntu-latest, steps: [{uses: hashicorp/vault-action@v3, with: {method: jwt}}]}"
    workflow.with_name("login.yml").write_text(f"on: workflow_call\njobs: {{login: {login}}}")
    workflow.write_text(f"on: push\njobs: {{a: {{permissions: {permissions}, uses: ./.github/workflows/login.yml}}}}")
    assert f"{expected}: a / login" in run_command(capsys, "run", str(workflow), "--dry-run").out
