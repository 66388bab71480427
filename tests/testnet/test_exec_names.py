"""The names of states and schedules belong to one project, on real daemons."""

import pytest

from support.exec_changes import shell
from support.exec_user import User, find_run
from support.real_daemon import ThreeDaemonCluster

pytestmark = [pytest.mark.daemons, pytest.mark.slow, pytest.mark.needs_sandbox]

ADD = ("sh", "-c", 'echo "$1" >>data/rows; cat data/rows', "sh")
WORKFLOW = """
on: workflow_dispatch
jobs:
  add:
    runs-on: ubuntu-latest
    steps:
      - {uses: coterie/state@v1, with: {path: data, name: ledger}}
      - run: echo workflow >>data/rows
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = ThreeDaemonCluster(tmp_path_factory.mktemp("names"), slots=2, isolation="auto")
    yield cluster
    cluster.kill()


@pytest.fixture
def shop(cluster, tmp_path) -> User:
    return User(cluster.founder, tmp_path / "shop")


@pytest.fixture
def news(cluster, tmp_path) -> User:
    return User(cluster.founder, tmp_path / "news")


def list_crons(user: User, name: str) -> list[str]:
    registrations = user.daemon.client.get("/v1/registrations")["registrations"]
    return [schedule["cron"] for item in registrations if item["name"] == name for schedule in item["schedules"]]


def test_another_project_gets_a_state_only_by_taking_it_over(shop, news) -> None:
    state = ("--name", "nightly", "--state", "data")
    failed = find_run(shop.run(*state, "sh", "-c", "test -f data/rows", code=1)[1])
    shop.run(*state, *ADD, "shop")
    assert "--take-over" in news.run(*state, *ADD, "news", code=2)[1]
    assert "belongs to" in news.run("--name", "nightly", "--cron", "0 3 1 1 *", "true", code=2)[1]
    stdout, messages = news.run(*state, "--take-over", *ADD, "news")
    assert stdout == b"shop\nnews\n"
    assert "took over nightly" in messages
    shop.run(*state, *ADD, "shop", code=2)
    assert "belongs to" in shop.run("--resume", failed, code=1)[1]
    assert news.run(*state, *ADD, "again")[0] == b"shop\nnews\nagain\n"


def test_only_the_projects_own_workflows_use_the_state_of_its_command(shop, news) -> None:
    state = ("--name", "ledger", "--state", "data")
    shop.run(*state, *ADD, "shop")
    for user in (shop, news):
        user.write("add.yml", WORKFLOW)
    refused = news.daemon.run_command("submit", news.tree / "add.yml", "--watch")
    assert refused.code == 1
    assert "belongs to the project" in refused.stdout + refused.stderr
    assert shop.daemon.run_command("submit", shop.tree / "add.yml", "--watch").code == 0
    assert shop.run(*state, "cat", "data/rows")[0] == b"shop\nworkflow\n"


def test_a_workflow_and_a_command_of_two_projects_do_not_replace_each_others_schedule(shop, news) -> None:
    news.write("add.yml", WORKFLOW)
    register = ("workflow", "register", news.tree / "add.yml", "--name")
    shop.run("--name", "command", "--cron", "0 3 1 1 *", "true")
    assert "belongs to" in news.daemon.run_command(*register, "command").stderr
    assert list_crons(shop, "command") == ["0 3 1 1 *"]
    assert news.daemon.run_command(*register, "workflow").code == 0
    assert "belongs to" in shop.run("--name", "workflow", "--cron", "0 3 1 1 *", "true", code=2)[1]
    assert list_crons(shop, "workflow") == []


def test_a_clone_continues_the_state(shop, news) -> None:
    state = ("--name", "cloned", "--state", "data")
    shell(shop.tree, "git init -q . && git -c user.name=a -c user.email=a@example.org commit -q --allow-empty -m first")
    shell(news.tree, f"git clone -q {shop.tree} . && git remote remove origin")
    shop.run(*state, *ADD, "first")
    assert news.run(*state, *ADD, "clone")[0] == b"first\nclone\n"


def test_a_schedule_is_kept_until_it_is_removed_or_taken_over(shop, news) -> None:
    shop.run("--name", "prices", "--cron", "0 3 1 1 *", "true")
    shop.run("--name", "prices", "--cron", "0 4 1 1 *", "true")
    news.run("--name", "prices", "--cron", "0 5 1 1 *", "true", code=2)
    assert list_crons(shop, "prices") == ["0 4 1 1 *"]
    news.run("--name", "prices", "--cron", "0 5 1 1 *", "--take-over", "true")
    assert list_crons(shop, "prices") == ["0 5 1 1 *"]
    news.daemon.client.post("/v1/registrations/remove", {"name": "prices"})
    shop.run("--name", "prices", "--cron", "0 6 1 1 *", "true")


def test_a_schedule_does_not_write_its_record_into_a_state_that_was_taken_over(shop, news) -> None:
    shop.write("list", "a\n")
    shop.run("--name", "record", "--cron", "0 3 1 1 *", "--each", "list", "--done", "list.done", "echo")
    news.run("--name", "record", "--state", "data", "--take-over", *ADD, "news")
    shop.daemon.client.post("/v1/triggers", {"event": "workflow_dispatch", "workflow": "record"})
    assert "belongs to" in shop.read("record", "--follow", code=1)[1]
    assert news.run("--name", "record", "--state", "data", "ls", "data")[0] == b"rows\n"


def test_a_name_that_only_labels_a_run_belongs_to_nobody(shop, news) -> None:
    shop.run("--name", "label", "true")
    news.run("--name", "label", "true")
    assert "applies to" in news.run("--name", "label", "--take-over", "true", code=2)[1]
