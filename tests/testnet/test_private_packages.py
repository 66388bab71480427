"""Commands, maps and workflows install from the caller's index, whose login reaches no other machine's disk."""

import importlib
import sys

import pytest

from coterie import Client
from coterie.formats.generated_steps import LOGIN_SECRET
from coterie_protocols.errors import UserError
from support.exec_user import User
from support.package_index import GUARDED, PASSWORD, forget_indexes, serve_indexes
from support.real_daemon import ThreeDaemonCluster

pytestmark = [pytest.mark.daemons, pytest.mark.slow]

WAIT_S_MAX = 240.0
FLOWS = """
from coterie import task, workflow

def get_origin(_):
    import teamlib
    return teamlib.ORIGIN

@workflow(requirements=["teamlib"])
def flow():
    return task(get_origin)(0)
"""


@pytest.fixture(scope="module")
def indexes(tmp_path_factory):
    with serve_indexes(tmp_path_factory.mktemp("indexes")) as indexes:
        for index in ("public", GUARDED):
            indexes.publish(index, "teamlib")
        yield indexes


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, indexes):
    top = tmp_path_factory.mktemp("private-packages")
    with pytest.MonkeyPatch.context() as patch:
        forget_indexes(patch)
        patch.setenv("PIP_INDEX_URL", indexes.url("public"))
        cluster = ThreeDaemonCluster(top, slots=1)
    yield cluster
    cluster.kill()
    # The directories of jobs may still be in the course of deletion.
    stored = (path for entry in top.glob("*/*") if entry.name != "work" for path in (entry, *entry.rglob("*")))
    leaks = {path for path in stored if path.is_file() and PASSWORD.encode() in path.read_bytes()}
    assert leaks <= {top / "one" / "secrets.json"}


@pytest.fixture
def login(cluster, indexes, monkeypatch) -> str:
    """The caller's index, which has the login in its URL."""
    forget_indexes(monkeypatch)
    monkeypatch.setenv("PIP_INDEX_URL", indexes.url(GUARDED, with_login=True))
    return indexes.url(GUARDED, with_login=True)


@pytest.fixture
def flows(tmp_path, monkeypatch):
    (tmp_path / "private_flows.py").write_text(FLOWS)
    monkeypatch.syspath_prepend(tmp_path)
    yield importlib.import_module("private_flows")
    del sys.modules["private_flows"]


def test_a_command_gets_the_callers_package_or_says_how(cluster, indexes, login, tmp_path) -> None:
    user = User(cluster.founder, tmp_path)
    user.write("requirements.txt", "teamlib")
    options = ("--on", "two", "--requirements", "requirements.txt")
    command = ("python3", "-c", "import teamlib; print(teamlib.ORIGIN)")
    assert f"as the secret {LOGIN_SECRET}" in user.run(*options, *command, code=1)[1]
    assert user.run(*options, "--secret", f"{LOGIN_SECRET}={login}", *command)[0] == b"guarded 1.0\n"
    assert user.run(*options, "--env", f"PIP_INDEX_URL={indexes.url('public')}", *command)[0] == b"public 1.0\n"


@pytest.mark.filterwarnings("ignore:set aside")
def test_a_map_gets_the_callers_package_or_says_how(cluster, login, flows) -> None:
    client = Client(cluster.founder.socket)
    with pytest.raises(UserError, match=f"as the secret {LOGIN_SECRET}"):
        list(client.map(flows.get_origin, [0], requirements=["teamlib"]))
    origins = client.map(flows.get_origin, [0], requirements=["teamlib"], secrets={LOGIN_SECRET: login})
    assert list(origins) == ["guarded 1.0"]


def test_a_workflow_takes_the_login_from_the_callers_variable(cluster, login, flows, monkeypatch) -> None:
    monkeypatch.setenv(LOGIN_SECRET, login)
    run = Client(cluster.founder.socket).submit(flows.flow.build(), placement="job").wait(WAIT_S_MAX)
    assert run.result() == "guarded 1.0"


def test_a_schedule_takes_the_login_from_a_stored_secret(cluster, indexes, login, flows, tmp_path) -> None:
    client = Client(cluster.founder.socket)
    indexes.publish(GUARDED, "scheduled")  # no other test has cached this environment
    (tmp_path / "login").write_text(login)
    stored = cluster.founder.run_command("secret", "set", "TEAM_INDEX", "--file", tmp_path / "login")
    (tmp_path / "login").unlink()
    assert stored.code == 0, stored.stderr
    built = flows.flow.build()
    built.requirements = ["teamlib", "scheduled"]
    client.register("yearly", built, cron="0 0 29 2 *", env={LOGIN_SECRET: "${{ secrets.TEAM_INDEX }}"})
    started = cluster.founder.run_command("workflow", "trigger", "workflow_dispatch", "-w", "yearly")
    assert started.code == 0, started.stderr
    assert client.run(client.calls.runs(1)["runs"][0]["run"]).wait(WAIT_S_MAX).result() == "guarded 1.0"
