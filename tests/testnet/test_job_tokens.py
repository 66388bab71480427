"""Jobs that push back and call the API, with two real daemons."""

import base64
import hashlib
import shutil
import signal
from contextlib import contextmanager
from pathlib import Path
from random import Random

import httpx
import pytest

from coterie.app.init_and_join import init_coterie, join
from support.container_engine import IMAGE, require_container_engine
from support.git_repository import WorkTree
from support.gitea import ADMIN, serve_gitea
from support.nightly import mark_nightly
from support.real_daemon import DaemonProcess, kill_on_exit, until
from support.relay_comparison import open_comparison, open_gitea_job
from support.relay_harness import TOKEN
from support.tools import require_tool

pytestmark = pytest.mark.daemons

DEADLINE_S = 120.0
RARE_POLLS = {"slots": 0, "repository_interval_s": 2}
"""For tests that are not about loops. Gitea hashes the token of every request, so polls are expensive."""
FILE = ".github/workflows/ci.yml"
HEAD = """
on: {events}
permissions: {permissions}
jobs:
  work:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
        with: {{ref: main, submodules: true}}
      - env: {{TOKEN: "${{{{ github.token }}}}"}}
        run: |
          git config user.name bot && git config user.email bot@example.org
"""
PUSH = "date +%s%N > data && git add data && git commit -qm scraped && git push"


def build_workflow(*lines: str, events: str = "push", permissions: str = "{contents: write}") -> str:
    return HEAD.format(events=events, permissions=permissions) + "".join(f"          {line}\n" for line in lines)


@contextmanager
def start_pair(directory: Path, first: dict[str, object], second: dict[str, object]):
    """Yield two connected daemons with the given settings."""
    init_coterie(directory / "one", "pair")
    common = {"repository_interval_s": 0.5}
    one = DaemonProcess(directory / "one", settings=common | first)
    two = DaemonProcess(directory / "two", settings=common | second)
    with kill_on_exit(one, two):
        one.start().wait_until_ready()
        token = one.client.invite({"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0})["token"]
        join(directory / "two", token, "two", (), 2)
        two.start().wait_until_ready()
        until(one.client.status, lambda status: status["connected"] == 1, DEADLINE_S)
        yield one, two


def add_repository(daemon: DaemonProcess, location: str | Path, *options: str) -> None:
    result = daemon.run_command("repository", "add", location, *options)
    assert result.code == 0, result.stderr


def list_runs(daemon: DaemonProcess) -> list[str]:
    return [run["run"] for run in daemon.client.runs(100)["runs"]]


def push_and_succeed(daemon: DaemonProcess, work: WorkTree, files: dict[str, str], refspec: str = "HEAD") -> str:
    """Push a commit, assert that its run succeeds, and return the commit."""
    known, commit = set(list_runs(daemon)), work.commit(files)
    work.git("push", "--quiet", "origin", refspec)
    [run] = until(lambda: set(list_runs(daemon)) - known, bool, DEADLINE_S)
    assert daemon.wait_until_finished(run, DEADLINE_S)["status"] == "success", daemon.run_command("logs", run).stdout
    return commit


@pytest.fixture(scope="module")
def gitea():
    with serve_gitea() as server:
        yield server


@pytest.fixture
def unused_gitea():
    """Gitea numbers the releases and labels of all repositories together."""
    with serve_gitea() as server:
        yield server


@pytest.mark.needs_tool("gitea")
def test_a_job_uses_gitea_through_the_member_with_the_credential(tmp_path, unused_gitea, monkeypatch):
    gitea = unused_gitea
    library = gitea.create_repository("library", tmp_path / "library", private=False)
    library_commit = library.commit({"code": ""})
    library.git("push", "--quiet", "origin", "main")
    work = gitea.create_repository("app", tmp_path / "work")
    work.git("update-index", "--add", "--cacheinfo", f"160000,{library_commit},library")
    work.commit({".gitmodules": '[submodule "library"]\npath = library\nurl = ../library.git\n'})
    work.git("push", "--quiet", "origin", "main", "main:release", "main:refs/tags/v0")
    gitea.request("POST", "/repos/acme/app/branch_protections", {"rule_name": "release*", "enable_push": True})
    for pattern in ("stable-*", "/^r[0-9]+$/"):
        rule = {"name_pattern": pattern, "whitelist_usernames": [ADMIN]}
        gitea.request("POST", "/repos/acme/app/tag_protections", rule)
    call = 'curl -sS -o /dev/null -w "%{http_code}" -H "Authorization: token $TOKEN" $GITHUB_API_URL/repos/acme/app'
    script = (
        f'test "$GITHUB_SERVER_URL $(git remote get-url origin)" = "{gitea.url} {gitea.url}/acme/app"',
        f'test "$TOKEN" != {gitea.get_environment()["GITEA_TOKEN"]} && test -e library/code',
        f"{PUSH} && git commit -q --allow-empty -m more && git push origin HEAD:update",
        "for branch in release release-2; do git push -f origin HEAD:$branch 2>&1 | grep 'protected branch'; done",
        "for tag in stable-1 r1; do git push origin HEAD:refs/tags/$tag 2>&1 | grep 'protected tag'; done",
        "git push -o repo.private=false origin HEAD:public 2>&1 | grep 'push options'",
        f"""test $({call}/pulls -d '{{"title": "Update", "head": "update", "base": "main"}}') = 201""",
        f"""test $({call}/pulls/1 -X PATCH -d '{{"title": "Edited"}}') = 201""",
        f"""test $({call}/labels -d '{{"name": "bot", "color": "#ffffff"}}') = 201""",
        f"""test $({call}/issues/1/labels -d '{{"labels": ["bot"]}}') = 200""",
        f"""test $({call}/releases -d '{{"tag_name": "v1"}}') = 201""",
        f"""test $({call}/releases -d '{{"tag_name": "v0"}}') = 201""",
        f"""test $({call}/releases -d '{{"tag_name": "v2", "draft": true}}') = 201""",
        f"""test $({call}/releases/3 -X PATCH -d '{{"draft": false}}') = 200""",
        f"""test $({call}/releases -d '{{"tag_name": "stable-2"}}') = 403""",
        f"""test $({call}/releases/1 -X PATCH -d '{{"name": "Edited", "prerelease": true}}') = 200""",
        f"""test $({call}/releases/3 -X DELETE) = 204""",
        f"""test $({call}/labels/1 -X PATCH -d '{{"name": "renamed"}}') = 200""",
        f"""test $({call}/issues/1/assignees -d '{{"assignees": ["{ADMIN}"]}}') = 201""",
        f"""test $({call}/issues/1/comments -d '{{"body": "First"}}') = 201""",
        f"""test $({call}/contents/new -d '{{"content": "eAo="}}') = 201""",
        f"""test $({call}/issues -d '{{"title": "Denied"}}') = 403""",
        f"""test $({call} -X PATCH -d '{{"private": false}}') = 403""",
    )
    permissions = "{contents: write, pull-requests: write}"
    events = "{push: , create: , release: , pull_request: {types: [opened, edited, labeled, unlabeled, assigned]}}"
    workflow = build_workflow(*script, events=events, permissions=permissions)
    monkeypatch.setenv("GITEA_TOKEN", gitea.get_environment()["GITEA_TOKEN"])
    with start_pair(tmp_path, {"slots": 0}, {"isolation": "auto"}) as (one, _):  # only `one` adds the repository
        add_repository(one, f"{gitea.url}/acme/app")
        commit = push_and_succeed(one, work, {FILE: workflow})
        statuses = {"coterie: ci.yml / work": "success"}
        until(lambda: gitea.get_statuses("acme/app", commit), statuses.__eq__, DEADLINE_S)
        work.git("pull", "--quiet", "origin", "main")
        push_and_succeed(one, work, {FILE: build_workflow("true")})
        events = [run["event"] for run in one.client.runs(100)["runs"]]
        assert events == ["push", "push"], "the job's changes started no runs"


@pytest.mark.needs_tool("gitea")
@pytest.mark.parametrize("seed", [0, *mark_nightly(range(1, 10))])
async def test_gitea_reads_every_name_as_the_relay_does(tmp_path, gitea, seed):
    async with open_comparison(gitea, tmp_path, f"names-{seed}") as comparison:
        await comparison.check_known_ambiguities()
        await comparison.check_generated_names(Random(seed), 30 if seed else 8)


@pytest.mark.needs_tool("gitea")
async def test_a_token_reveals_nothing_from_private_repositories_on_gitea(tmp_path, gitea):
    work = gitea.create_repository("open", tmp_path / "open", private=False)
    work.commit({"README": ""})
    work.git("push", "--quiet", "origin", "main", "main:fix")
    gitea.create_repository("vault", tmp_path / "vault")
    for path, body in (
        ("/repos/acme/open/issues", {"title": "Public"}),
        ("/repos/acme/open/issues", {"title": "Neighbor", "body": "See #1"}),
        ("/repos/acme/vault/issues", {"title": "SECRET", "body": "SECRET acme/open#1"}),
        ("/repos/acme/open/issues/1/dependencies", {"owner": "acme", "repo": "vault", "index": 1}),
        ("/orgs", {"username": "hidden", "visibility": "private"}),
        ("/repos/acme/open/forks", {"organization": "hidden"}),
        ("/repos/hidden/open/contents/fix", {"branch": "fix", "content": "eAo=", "message": "SECRET"}),
        ("/repos/acme/open/releases", {"tag_name": "v1", "name": "SECRET", "draft": True}),
    ):
        gitea.request("POST", path, body)
    permissions = {"contents": "read", "issues": "read", "pull-requests": "write"}
    async with open_gitea_job(gitea, tmp_path, "acme/open", permissions) as job:
        for path in ("issues/1/timeline", "issues/1/dependencies", "releases"):
            assert "SECRET" in str(gitea.request("GET", f"/repos/acme/open/{path}")), path
            assert "SECRET" not in (await job.call_api("GET", f"/repos/acme/open/{path}")).text, path
        assert "Neighbor" in (await job.call_api("GET", "/repos/acme/open/issues/1/timeline")).text
        assert "SECRET" not in (await job.call_api("GET", "/repos/acme/open/compare/..acme:/..acme:/vault/issues")).text
        pull = {"title": "Fix", "head": "hidden:fix", "base": "main"}
        assert (await job.call_api("POST", "/repos/acme/open/pulls", pull)).status_code == 403


@pytest.mark.needs_tool("gitea")
async def test_a_jobs_commit_closes_only_the_issues_of_its_repository(tmp_path, gitea):
    for name in ("widget", "tracker"):
        gitea.request("POST", "/orgs/acme/repos", {"name": name, "private": True, "auto_init": True})
        gitea.request("POST", f"/repos/acme/{name}/issues", {"title": "Open"})
    async with open_gitea_job(gitea, tmp_path, "acme/widget", {"contents": "write"}) as job:
        for ref, message in (
            ("main", "Fixes acme/tracker#1"),
            ("main", "Fixe\N{LATIN SMALL LETTER LONG S} acme/tracker#1"),
            ("refs/tags/later", "Update (CLOSES: Acme/Tracker#1)"),
            ("refs/heads/later", f"resolved {gitea.url}/acme/tracker/issues/1"),
        ):
            script = f"git commit -q --allow-empty -m '{message}' && git commit -q --allow-empty -m next"
            pushed = await job.run_in_checkout(f"{script} && git push origin HEAD:{ref}")
            assert "issues of acme/tracker" in pushed.stdout
        commit = "git -c i18n.commitEncoding=IBM037 commit -q --allow-empty -m 'Fixes acme/tracker#1'"
        pushed = await job.run_in_checkout(f"{commit} && git push origin main")  # Gitea ignores the encoding
        assert "issues of acme/tracker" in pushed.stdout
        file = {"content": "eAo=", "message": "Reopens acme/tracker#1"}
        assert (await job.call_api("POST", "/repos/acme/widget/contents/a", file)).status_code == 403
        signer = {"name": "x fixes acme/tracker#1 y", "email": "x@example.org"}
        file = {"content": "eAo=", "signoff": True, "committer": signer}
        assert (await job.call_api("POST", "/repos/acme/widget/contents/a", file)).status_code == 403
        file["committer"] = {"Name": signer["name"], "email": signer["email"]}  # Gitea ignores the case of keys
        assert (await job.call_api("POST", "/repos/acme/widget/contents/b", file)).is_success
        file = {"content": "eAo=", "message": "Fixes acme/tracker#1", "new_branch": "topic"}
        gitea.request("POST", "/repos/acme/widget/contents/a", file)
        pushed = await job.run_in_checkout("git fetch -q origin topic && git push origin FETCH_HEAD:main")
        assert "issues of acme/tracker" in pushed.stdout
        message = "Fixes Acme/widget#1, and fixes upstream/elsewhere#1"
        pushed = await job.run_in_checkout(f"git commit -q --allow-empty -m '{message}' && git push origin main")
        assert pushed.returncode == 0, pushed.stdout
    until(lambda: gitea.request("GET", "/repos/acme/widget/issues/1")["state"], "closed".__eq__, DEADLINE_S)
    assert gitea.request("GET", "/repos/acme/tracker/issues/1")["state"] == "open"


@pytest.mark.needs_tool("gitea")
async def test_a_job_changes_a_releases_asset_through_githubs_route(tmp_path, gitea):
    gitea.request("POST", "/orgs/acme/repos", {"name": "shipped", "auto_init": True})
    releases = "/repos/acme/shipped/releases"
    async with open_gitea_job(gitea, tmp_path, "acme/shipped", {"contents": "write"}) as job:
        release = (await job.call_api("POST", releases, {"tag_name": "v1", "draft": True})).json()["id"]
        first, second = [
            (await job.call_api("POST", f"{releases}/{release}/assets?name={name}", [1])).json()["id"] for name in "ab"
        ]
        renamed = await job.call_api("PATCH", f"{releases}/assets/{second}", {"name": "c"})
        deleted = [(await job.call_api("DELETE", f"{releases}/assets/{first}")).status_code for _ in range(2)]
    assert (renamed.is_success, deleted) == (True, [204, 404])
    assert [asset["name"] for asset in gitea.request("GET", f"{releases}/{release}/assets")] == ["c"]


@pytest.mark.needs_tool("gitea")
async def test_a_job_gets_another_repositorys_large_file_only_by_uploading_it(tmp_path, gitea):
    content, attributes = b"SECRET" * 1_000_000, "*.bin filter=lfs -text\n"
    item = {"oid": hashlib.sha256(content).hexdigest(), "size": len(content)}
    pointer = f"version https://git-lfs.github.com/spec/v1\noid sha256:{item['oid']}\nsize {item['size']}\n"
    for name in ("designs", "assets"):
        gitea.request("POST", "/orgs/acme/repos", {"name": name, "private": True, "auto_init": True})
    path, media_type = f"objects/{item['oid']}/{item['size']}", "application/vnd.git-lfs+json"
    headers = {"Authorization": f"token {TOKEN}", "Accept": media_type, "Content-Type": media_type}
    async with (
        open_gitea_job(gitea, tmp_path, "acme/assets", {"contents": "write"}) as job,
        httpx.AsyncClient(trust_env=False, verify=False, headers=headers, timeout=DEADLINE_S) as http,
    ):
        designs, owner = f"{gitea.url}/acme/designs.git/info/lfs", (ADMIN, gitea.tokens[ADMIN])
        assert (await http.put(f"{designs}/{path}", content=content, auth=owner)).is_success
        url = httpx.URL(job.env["GITHUB_API_URL"]).join("/acme/assets.git/info/lfs")

        async def request_actions(operation: str) -> dict:
            response = await http.post(f"{url}/objects/batch", json={"operation": operation, "objects": [item]})
            return response.json()["objects"][0].get("actions") or {}

        actions = await request_actions("upload")
        assert not await request_actions("download")
        for wrong in (b"", b"x" * len(content)):
            assert (await http.put(f"{url}/{path}", content=wrong)).status_code == 422
        await http.post(f"{url}/verify", json=item)
        pushed = await job.run_in_checkout(
            f"printf %s '{pointer}' > a.bin && git add . && printf %s '{attributes}' > .gitattributes\n"
            "git add .gitattributes && git commit -qm pointer && git push -q --no-verify origin main"
        )
        assert pushed.returncode == 0, pushed.stdout
        for name in ("b.bin", "c.txt"):
            file = {"content": base64.b64encode(pointer.encode()).decode()}
            assert (await job.call_api("POST", f"/repos/acme/assets/contents/{name}", file)).is_success
        for name in ("a.bin", "b.bin", "c.txt"):
            assert (await job.call_api("GET", f"/repos/acme/assets/media/{name}")).text == pointer
        assert not await request_actions("download")
        assert (await http.get(f"{url}/objects/{item['oid']}")).status_code == 404

        assert (await http.put(actions["upload"]["href"], content=content)).is_success
        assert (await http.get((await request_actions("download"))["download"]["href"])).content == content
        assert not await request_actions("upload")


@pytest.mark.needs_tool("gitea")
@pytest.mark.needs_tool("git-lfs")
@pytest.mark.parametrize("is_directory", [False, *mark_nightly([True])])
def test_jobs_push_and_fetch_large_files(tmp_path, gitea, monkeypatch, is_directory):
    if is_directory:
        work, location = WorkTree.create(tmp_path / "work"), tmp_path / "large.git"
        work.git("init", "--quiet", "--bare", "--initial-branch=main", str(location))
        work.git("remote", "add", "origin", str(location))
    else:
        work, location = gitea.create_repository("large", tmp_path / "work"), f"{gitea.url}/acme/large"
    work.commit({".gitattributes": "data filter=lfs -text\n"})
    work.git("push", "--quiet", "origin", "main")
    writer = build_workflow("seq 100000 > data && git add data && git commit -qm large && git push")
    reader = build_workflow("git show HEAD:data | grep oid", "seq 100000 | cmp - data", permissions="read-all")
    monkeypatch.setenv("GITEA_TOKEN", gitea.get_environment()["GITEA_TOKEN"])
    with start_pair(tmp_path, RARE_POLLS, {}) as (one, _):
        add_repository(one, location)
        push_and_succeed(one, work, {FILE: writer.replace("submodules", "lfs")})
        work.git("pull", "--quiet", "origin", "main")
        push_and_succeed(one, work, {FILE: reader.replace("ref: main, submodules", "lfs")})


@pytest.mark.nightly
@pytest.mark.needs_tool("gitea")
@pytest.mark.needs_tool("node")
def test_a_job_container_pushes_and_edits_a_pull_request_without_looping(tmp_path, gitea, monkeypatch):
    engine = require_container_engine()
    work = gitea.create_repository("boxed", tmp_path / "work")
    call = 'curl -fsS -o /dev/null -H "Authorization: token $TOKEN" -H "Content-Type: application/json"'
    workflow = build_workflow(
        f"test ! -e /etc/os-release && {PUSH}",
        f"""{call} $GITHUB_API_URL/repos/acme/boxed/pulls/1 -X PATCH -d '{{"title": "'$GITHUB_RUN_ID'"}}'""",
        f"""{call} ${{{{ github.api_url }}}}/repos/acme/boxed/issues/1/labels -d '{{"labels": ["bot"]}}'""",
        events="{pull_request: {types: [opened, edited, labeled]}}",
        permissions="{contents: write, pull-requests: write}",
    )
    workflow += "      - {uses: ./action, env: {TOKEN: '${{ github.token }}'}}\n"
    script = f"""
        fetch("{gitea.url}/api/v1/repos/acme/boxed", {{headers: {{authorization: `token ${{process.env.TOKEN}}`}}}})
            .then((response) => process.exit(response.ok ? 0 : 1));
    """
    work.commit({"action/action.yml": "runs: {using: node20, main: main.js}", "action/main.js": script})
    # The test image has neither git nor curl, so the container borrows the host's.
    volumes = [f"{path}:{path}:ro" for path in ("/usr", "/lib", "/lib64") if Path(path).exists()]
    work.commit(
        {FILE: workflow.replace("    steps:", f"    container: {{image: {IMAGE}, volumes: {volumes}}}\n    steps:")}
    )
    work.git("push", "--quiet", "origin", "main")
    work.commit({"change": ""})
    work.git("push", "--quiet", "origin", "HEAD:topic")
    gitea.request("POST", "/repos/acme/boxed/labels", {"name": "bot", "color": "#ffffff"})
    monkeypatch.setenv("GITEA_TOKEN", gitea.get_environment()["GITEA_TOKEN"])
    monkeypatch.setenv("COTERIE_CONTAINER_ENGINE", Path(engine.program).name)
    with start_pair(tmp_path, {"slots": 0}, {"isolation": "host"}) as (one, _):
        add_repository(one, f"{gitea.url}/acme/boxed")
        gitea.open_pull_request("acme/boxed", "topic")
        [run] = until(lambda: list_runs(one), bool, DEADLINE_S)
        assert one.wait_until_finished(run, DEADLINE_S)["status"] == "success", one.run_command("logs", run).stdout
        assert [label["name"] for label in gitea.request("GET", "/repos/acme/boxed/pulls/1")["labels"]] == ["bot"]
        work.git("fetch", "--quiet", "origin")
        assert work.git("log", "-1", "--format=%s", "origin/main") == "scraped"
        push_and_succeed(one, work, {FILE: build_workflow("true")}, "HEAD:other")
        assert len(list_runs(one)) == 2, "the job's edits started no runs"


@pytest.mark.needs_tool("gitea")
@pytest.mark.needs_tool("gh")
@pytest.mark.parametrize("has_container", [False, True])
def test_container_actions_and_gh_reach_the_relay(tmp_path, gitea, monkeypatch, has_container):
    engine, name, gh = require_container_engine(), f"action-{has_container}", Path(require_tool("gh")).resolve()
    container = f"    container: {{image: {IMAGE}, volumes: ['{gh}:{gh}:ro']}}\n" if has_container else ""
    work = gitea.create_repository(name, tmp_path / "work")
    issue = 'wget -qO- --header "Authorization: token $TOKEN" --post-data "{\\"title\\": \\"$1\\"}"'
    files = {
        "issue.sh": f"{issue} $GITHUB_API_URL/repos/acme/{name}/issues",
        "gh.sh": f"./loader ./gh api --hostname forge.test repos/acme/{name}/issues -f title=$1",
    }
    action = f"uses: 'docker://{IMAGE}'"
    shutil.copy(next(Path("/").glob("lib*/ld-linux*")), work.directory / "loader")  # the image has none for gh
    work.git("add", "loader")
    workflow = f"""
on: push
permissions: {{contents: read, issues: write}}
env: {{TOKEN: "${{{{ github.token }}}}", GH_ENTERPRISE_TOKEN: "${{{{ github.token }}}}", DO_NOT_TRACK: 1}}
jobs:
  work:
    runs-on: ubuntu-latest
{container}    steps:
      - uses: actions/checkout@v4
      - run: cp {gh} .
      - {{{action}, with: {{args: sh issue.sh first}}}}
      - {{{action}, with: {{args: sh gh.sh second}}}}
      - run: sh gh.sh third
"""
    monkeypatch.setenv("GITEA_TOKEN", gitea.get_environment()["GITEA_TOKEN"])
    monkeypatch.setenv("COTERIE_CONTAINER_ENGINE", Path(engine.program).name)
    worker = {"isolation": "host" if has_container else "auto", "isolation_shows": [str(gh.parent)]}
    with start_pair(tmp_path, RARE_POLLS, worker) as (one, _):
        add_repository(one, f"{gitea.url}/acme/{name}")
        push_and_succeed(one, work, {FILE: workflow, **files})
    titles = {issue["title"] for issue in gitea.request("GET", f"/repos/acme/{name}/issues")}
    assert titles == {"first", "second", "third"}


@pytest.mark.usefixtures("short_leases")
@pytest.mark.nightly
@pytest.mark.needs_tool("gitea")
def test_a_scheduled_scraper_commits_ten_times_while_machines_are_killed_in_turn(tmp_path, gitea, monkeypatch):
    work = gitea.create_repository("scraper", tmp_path / "work")
    work.commit({FILE: build_workflow(PUSH, events="{schedule: [{cron: '* * * * *'}]}")})
    work.git("push", "--quiet", "origin", "main")
    monkeypatch.setenv("GITEA_TOKEN", gitea.get_environment()["GITEA_TOKEN"])

    def list_statuses(daemon: DaemonProcess) -> list[str]:
        return [run["status"] for run in daemon.client.runs(100)["runs"]]

    with start_pair(tmp_path, {}, {}) as daemons:
        for daemon in daemons:
            add_repository(daemon, f"{gitea.url}/acme/scraper")
        for number in range(10):
            victim, survivor = daemons[number % 2], daemons[1 - number % 2]
            victim.stop(signal.SIGKILL)
            until(lambda s=survivor: list_statuses(s), lambda all_, n=number: all_.count("success") > n, DEADLINE_S)
            victim.start().wait_until_ready()
            until(lambda v=victim: list_statuses(v), lambda all_, n=number: all_.count("success") > n, DEADLINE_S)
        assert set(list_statuses(daemons[0])) == {"success"}
    work.git("pull", "--quiet", "origin", "main")
    assert work.git("log", "--format=%s").splitlines().count("scraped") >= 10


@pytest.fixture(scope="module")
def one(tmp_path_factory):
    """A daemon without slots, whose jobs run on another. Its tests come last, because idle daemons use CPU too."""
    with start_pair(tmp_path_factory.mktemp("pair"), {"slots": 0}, {}) as (daemon, _):
        yield daemon


@pytest.fixture
def work(tmp_path, one):
    """A clone of a bare repository that `one` polls during the test."""
    work = WorkTree.create(tmp_path / "work")
    work.commit({"README": ""})
    work.git("clone", "--quiet", "--bare", ".", str(tmp_path / "app.git"))
    work.git("remote", "add", "origin", str(tmp_path / "app.git"))
    add_repository(one, tmp_path / "app.git")
    yield work
    assert one.run_command("repository", "remove", tmp_path / "app.git").code == 0


def test_a_job_pushes_to_a_bare_repository_on_another_member(one, work):
    earlier = len(list_runs(one))
    push_and_succeed(one, work, {FILE: build_workflow(PUSH)})
    work.git("pull", "--quiet", "origin", "main")
    assert work.git("log", "-1", "--format=%s") == "scraped"
    push_and_succeed(one, work, {FILE: build_workflow("true")})
    assert len(list_runs(one)) == earlier + 2, "the job's push started no run"


CALLS = {
    FILE: """
on: push
jobs:
  call:
    uses: ./.github/workflows/middle.yml
    secrets: {first: "${{ secrets.GITHUB_TOKEN }}", second: "Bearer ${{ secrets.UNSET || github.token }}"}
""",
    ".github/workflows/middle.yml": """
on: {workflow_call: {secrets: {first: {required: true}, second: {required: true}}}}
jobs:
  explicit:
    uses: ./.github/workflows/inner.yml
    secrets: {first: "${{ github.token }}", second: "${{ secrets.second }}"}
  inherited: {uses: ./.github/workflows/inner.yml, secrets: inherit}
""",
    ".github/workflows/inner.yml": """
on: {workflow_call: {secrets: {first: {required: true}, second: {required: true}}}}
jobs:
  work:
    runs-on: ubuntu-latest
    steps:
      - run: test -n "$TOKEN" && test "${{ secrets.first }},${{ secrets.second }}" = "$TOKEN,Bearer $TOKEN"
        env: {TOKEN: "${{ github.token }}"}
""",
}


def test_a_call_passes_the_token_as_a_secret(tmp_path, one, work, monkeypatch):
    push_and_succeed(one, work, CALLS)
    monkeypatch.setenv("COTERIE_DATA_DIR", str(tmp_path / "local"))
    local = one.run_command("run", work.directory / FILE, "--secret", "GITHUB_TOKEN=supplied")
    assert local.code == 0, local.stdout + local.stderr


def test_a_job_without_permissions_pushes_only_if_the_repository_allows_it(tmp_path, one, work):
    rejected = f"({PUSH}) 2>&1 | grep -e --default-permissions"
    after_skipped_job = "  mac: {runs-on: macos-latest, steps: [{run: x}]}\n  work:\n    needs: mac\n"

    def build_without_permissions(line: str) -> str:
        return build_workflow(line, permissions="").replace("permissions: \n", "")

    push_and_succeed(one, work, {FILE: build_without_permissions(rejected)})
    add_repository(one, tmp_path / "app.git", "--default-permissions", "write")
    add_repository(one, tmp_path / "app.git")  # keeps the option
    push_and_succeed(one, work, {FILE: build_workflow(rejected, permissions="read-all")})
    push_and_succeed(one, work, {FILE: build_without_permissions(rejected).replace("  work:\n", after_skipped_job)})
    push_and_succeed(one, work, {FILE: build_without_permissions(PUSH)})
    work.git("pull", "--quiet", "origin", "main")
    assert work.git("log", "-1", "--format=%s") == "scraped"
