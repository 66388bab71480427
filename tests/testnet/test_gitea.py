"""Tests of added repositories with a real Gitea and real daemons."""

import signal
import socket
from collections.abc import Callable, Generator
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie, join
from coterie.client.calls.client import Document
from support.git_repository import WorkTree
from support.gitea import GiteaServer, serve_gitea
from support.real_daemon import START_S_MAX, DaemonProcess, kill_on_exit, until

pytestmark = [pytest.mark.daemons, *map(pytest.mark.needs_tool, ("gitea", "slirp4netns", "nft"))]

WAIT_S_MAX = 120.0
SCRAPER_RUNS = 10
SETTINGS = {"public_network": False, "local_discovery": False, "port_mapping": False, "repository_interval_s": 0.5}
WORKFLOWS = ".github/workflows"
CI = """
name: CI
on: {push: {branches: [main]}, pull_request: , workflow_dispatch: }
permissions: write-all
jobs:
  test:
    runs-on: ubuntu-latest
    env: {KEY: "${{ secrets.KEY }}", ALL: "${{ secrets.ALL }}", TOKEN: "${{ github.token }}"}
    steps:
      - uses: actions/checkout@v4
        with: {fetch-depth: 0}
      - uses: actions/cache@v4
        with: {path: .cached, key: "key-${{ github.run_id }}", restore-keys: key-}
      - run: |
          echo "$GITHUB_EVENT_NAME by $GITHUB_ACTOR, secrets ${#KEY} ${#ALL}, files $(echo *)."
          echo "cache [$(cat .cached)]" && echo "$GITHUB_ACTOR" > .cached
      - if: github.event_name == 'pull_request'
        run: |
          git push origin "HEAD:refs/heads/run-$GITHUB_RUN_ID" && pushed=yes || pushed=no
          url="$GITHUB_API_URL/repos/$GITHUB_REPOSITORY/issues"
          code=$(curl -so /dev/null -w '%{http_code}' -H "Authorization: token $TOKEN" "$url" -d '{"title": "x"}')
          echo "pushed $pushed, API $code"
"""
DEPLOY = """
name: Deploy
on: {workflow_run: {workflows: [CI], types: [completed]}}
jobs: {deploy: {runs-on: ubuntu-latest, steps: [{run: "true"}]}}
"""
GENERATE = """
name: Generate
on: %s
permissions: {contents: write}
concurrency: generate
jobs:
  generate:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - run: |
          echo "$GITHUB_RUN_ID" >> runs
          git add runs && git -c user.name=bot -c user.email=bot@example.org commit -m "Add a run" && git push
"""


@pytest.fixture(scope="module")
def gitea() -> Generator[GiteaServer]:
    with serve_gitea() as server:
        yield server


@pytest.fixture
def daemons(gitea: GiteaServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Generator[list[DaemonProcess]]:
    """The founder and another member. Both have the administrator's token in their environment."""
    for name, value in gitea.get_environment().items():
        monkeypatch.setenv(name, value)
    one, two = (
        DaemonProcess(tmp_path / name, listen=build_fixed_address(), settings=SETTINGS) for name in ("one", "two")
    )
    init_coterie(one.data_dir, "team")
    with kill_on_exit(one, two):
        one.start().wait_until_ready()
        invitation = one.client.invite({"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0})["token"]
        join(two.data_dir, invitation, "two", (), 2)
        two.start().wait_until_ready()
        until(two.client.status, lambda status: status["connected"] == 1, START_S_MAX)
        yield [one, two]


def build_fixed_address() -> str:
    """Return an address at which a restarted daemon is found again."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"/ip4/127.0.0.1/tcp/{listener.getsockname()[1]}"


def run(daemon: DaemonProcess, *arguments: str | Path) -> str:
    result = daemon.run_command(*arguments)
    assert result.code == 0, result.stderr
    return result.stdout


def push(work: WorkTree, files: dict[str, str], branch: str = "main") -> str:
    commit = work.commit(files)
    work.git("push", "--quiet", "origin", f"HEAD:refs/heads/{branch}")
    return commit


def list_runs(daemon: DaemonProcess, workflow: str) -> list[Document]:
    """Return a workflow's runs, oldest first."""
    return [item for item in reversed(daemon.client.runs(200)["runs"]) if item["workflow"].startswith(workflow)]


def wait_for_run(daemon: DaemonProcess, workflow: str, number: int) -> Document:
    """Wait until a workflow's latest run has this number and has ended, and return it."""
    runs = until(lambda: list_runs(daemon, workflow), lambda found: len(found) >= number, WAIT_S_MAX)
    assert len(runs) == number
    return daemon.wait_until_finished(runs[-1]["run"], WAIT_S_MAX)


def read_ci_log(daemon: DaemonProcess, number: int) -> str:
    return run(daemon, "workflow", "logs", wait_for_run(daemon, "CI", number)["run"], "test")


def get_repository(daemon: DaemonProcess, name: str) -> Document:
    return next(
        (item for item in daemon.client.repositories()["repositories"] if item["repository"].endswith(name)), {}
    )


def wait_until_green(gitea: GiteaServer, name: str, commit: str) -> None:
    wait_for_value(lambda: list(gitea.get_statuses(name, commit).values()), ["success"])


def wait_for_value(fetch: Callable[[], object], expected: object) -> None:
    until(fetch, lambda value: value == expected, WAIT_S_MAX)


@pytest.mark.usefixtures("short_leases")
def test_two_repositories_through_pull_requests_rotation_and_failover(
    gitea: GiteaServer, daemons: list[DaemonProcess], tmp_path: Path
) -> None:
    """The stages build on each other, so that they need only one Gitea and one coterie."""
    one, two = daemons
    app, data = (gitea.create_repository(name, tmp_path / name, private=name == "data") for name in ("app", "data"))
    for name in ("app", "data"):
        run(one, "repository", "add", f"{gitea.url}/acme/{name}")
    set_secret(one, "KEY", "first-key", "--repository", f"{gitea.url}/acme/app")
    set_secret(one, "ALL", "for-everyone", "--shared")
    check_push_and_push_back(gitea, one, app, data)
    check_dispatch_and_pull_request(gitea, one, two, app)
    check_fork(gitea, one, tmp_path / "fork")
    # The job's own push started nothing, and neither did the other repository's CI.
    assert (len(list_runs(one, "Generate")), list_runs(one, "Deploy")) == (1, [])
    set_secret(one, "KEY", "rotated-key", "--repository", f"{gitea.url}/acme/app")
    check_failover(gitea, one, two, app)


def set_secret(daemon: DaemonProcess, name: str, value: str, *options: str) -> None:
    (file := daemon.data_dir.parent / "secret").write_text(value)
    run(daemon, "secret", "set", name, "--file", file, *options)


def check_push_and_push_back(gitea: GiteaServer, one: DaemonProcess, app: WorkTree, data: WorkTree) -> None:
    push(data, {f"{WORKFLOWS}/generate.yml": GENERATE % "push", f"{WORKFLOWS}/deploy.yml": DEPLOY})
    first = push(app, {f"{WORKFLOWS}/ci.yml": CI, "a": "1"})
    log = read_ci_log(one, 1)
    assert "push by ada, secrets 9 12, files a." in log, log
    assert "Cache saved" in log, log
    wait_until_green(gitea, "acme/app", first)
    assert wait_for_run(one, "Generate", 1)["status"] == "success"
    data.git("pull", "--quiet", "origin", "main")
    assert (data.directory / "runs").exists()


def check_dispatch_and_pull_request(gitea: GiteaServer, one: DaemonProcess, two: DaemonProcess, app: WorkTree) -> None:
    """A member without access sees the repository, and dispatches through the poller."""
    wait_for_value(lambda: get_repository(two, "app").get("polled_by"), "one")
    head = push(app, {"b": "1"}, "topic")
    run(two, "workflow", "trigger", "workflow_dispatch", "--workflow", "ci.yml", "--ref", "topic")
    assert "workflow_dispatch by two, secrets 9 12, files a b." in read_ci_log(two, 2)
    gitea.open_pull_request("acme/app", "topic")
    log = read_ci_log(one, 3)
    assert "pull_request by ada, secrets 9 12, files a b." in log
    assert "pushed yes, API 201" in log
    wait_until_green(gitea, "acme/app", head)


def check_fork(gitea: GiteaServer, one: DaemonProcess, directory: Path) -> None:
    """Each head commit of a fork needs an approval, and gets neither secrets nor write access."""
    gitea.create_user("bob")
    fork = gitea.fork("acme/app", "bob", directory)
    push(fork, {"c": "1"})  # the branch has the base's name
    gitea.open_pull_request("acme/app", "bob:main", user="bob")
    (request,) = until(lambda: list_runs(one, "Approve"), bool, WAIT_S_MAX)
    assert len(list_runs(one, "CI")) == 3
    run(one, "workflow", "approve", request["run"])
    log = read_ci_log(one, 4)
    for expected in ("pull_request by bob, secrets 0 0, files a c.", "cache [ada]", "pushed no, API 403"):
        assert expected in log, log
    assert "Isolation: bwrap, strict" in log
    push(fork, {"d": "1"})
    run(one, "workflow", "trigger", "workflow_dispatch", "--workflow", "ci.yml")
    assert "cache [ada]" in read_ci_log(one, 5)  # the fork's cache did not reach the base branch
    wait_for_value(lambda: len(list_runs(one, "Approve")), 2)


def check_failover(gitea: GiteaServer, one: DaemonProcess, two: DaemonProcess, app: WorkTree) -> None:
    """The other member takes over, with the rotated secret and under the repository's new name."""
    run(two, "repository", "add", f"{gitea.url}/acme/app")
    wait_for_value(lambda: get_repository(one, "app")["pollers"], ["one", "two"])
    leader, survivor = (one, two) if get_repository(one, "app")["polled_by"] == "one" else (two, one)
    leader.stop(signal.SIGKILL)
    last = app.commit({"e": "1"})
    gitea.request("PUT", "/repos/acme/app/collaborators/bob", {"permission": "write"})
    gitea.request("PATCH", "/repos/acme/app", {"name": "shop"})
    app.git("push", "--quiet", gitea.get_push_url("acme/shop", "bob"), "HEAD:main")
    log = read_ci_log(survivor, 6)
    assert "push by bob, secrets 11 12, files a b e." in log
    wait_until_green(gitea, "acme/shop", last)
    assert get_repository(survivor, "shop")["state"] == "active"


@pytest.mark.usefixtures("short_leases")
@pytest.mark.nightly
def test_a_scheduled_scraper_commits_while_machines_are_killed_in_turn(
    gitea: GiteaServer, daemons: list[DaemonProcess], tmp_path: Path
) -> None:
    work = gitea.create_repository("scraper", tmp_path / "scraper")
    push(work, {f"{WORKFLOWS}/scrape.yml": GENERATE % "{schedule: [{cron: '* * * * *'}]}"})
    for daemon in daemons:
        run(daemon, "repository", "add", f"{gitea.url}/acme/scraper")
    wait_for_value(lambda: get_repository(daemons[0], "scraper")["pollers"], ["one", "two"])
    for number in range(1, SCRAPER_RUNS + 1):
        victim, survivor = daemons[number % 2], daemons[1 - number % 2]
        victim.stop(signal.SIGKILL)
        assert wait_for_run(survivor, "Generate", number)["status"] == "success"
        victim.start().wait_until_ready()
        wait_for_run(victim, "Generate", number)
    work.git("pull", "--quiet", "origin", "main")
    assert len((work.directory / "runs").read_text().split()) == SCRAPER_RUNS
