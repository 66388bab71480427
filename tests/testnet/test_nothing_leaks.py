"""Plants marked credentials, uses the coterie with its defaults, and searches for them where they could end up.

Each mark names the guard that it tests. A `private` one must stay with its owner. A `members` one may reach the other
permanent machines, and a `public` one anybody. Those two prove that the search sees what is there.
"""

import os
import re
import socket
import subprocess
import sys
import threading
from base64 import b64decode
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import quote
from urllib.request import ProxyHandler, build_opener

import pytest

from coterie.app.init_and_join import init_coterie, join
from support.carving import carve, iter_stored
from support.exec_changes import shell
from support.package_index import forget_indexes
from support.real_daemon import DaemonProcess, kill_on_exit, make_isolated_env, until

pytestmark = [pytest.mark.daemons, pytest.mark.slow, pytest.mark.timeout(900)]

WAIT_S_MAX = 240.0
MARK = re.compile(rb"<<((?:private|members|public) [ -;=?-~]+?)>>")
COMMIT = "git add -A; git commit -qm commit"
REFUSED = 2
WITHOUT_SANDBOX = (sys.executable, str(Path(__file__).parent.parent / "support" / "without_sandbox.py"))
CREDENTIAL_FILES = (".env", ".env.local", "id_rsa", ".netrc", ".npmrc", "credentials.json", ".aws/credentials")
RELEASE = """
on: {push: {branches: [main]}}
jobs:
  test:
    runs-on: ubuntu-latest
    steps: [{run: 'echo "$TOKEN <<public failure>>"; exit 1', env: {TOKEN: "${{ secrets.UPLOAD_TOKEN }}"}}]
  windows:
    runs-on: windows-latest
    steps: [{run: exit 1}]
  publish:
    needs: windows
    runs-on: ubuntu-latest
    steps:
      - {run: 'echo "$TOKEN" >release', env: {TOKEN: "${{ secrets.UPLOAD_TOKEN }}"}}
      - {uses: actions/upload-artifact@v4, with: {name: release, path: release}}
"""


def mark(text: str) -> str:
    return f"<<{text}>>"


def find_marks(contents: Iterable[bytes]) -> set[str]:
    return {found.decode() for content in set(contents) for part in carve(content) for found in MARK.findall(part)}


class Server(ThreadingHTTPServer):
    """The target of notifications, a private page, and an empty package index."""

    def __init__(self) -> None:
        self.notifications = notifications = list[bytes]()

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                notifications.append(self.rfile.read(int(self.headers["content-length"])))
                self.send_response(204)
                self.end_headers()

            def do_GET(self) -> None:
                if self.path != "/":
                    self.send_error(404)
                    return
                self.send_response(200)
                self.end_headers()
                self.wfile.write(mark("private page of an added URL").encode())

            def log_message(self, *_: object) -> None:
                """Suppress request logging."""

        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}/"


class Coterie:
    """`laptop` submits, `worker` runs the jobs, `bare` has no sandbox and serves run links, and `rented` joins last."""

    def __init__(self, top: Path, server: Server) -> None:
        self.top = top
        self.server = server
        with socket.create_server(("127.0.0.1", 0)) as listener:
            address = f"127.0.0.1:{listener.getsockname()[1]}"
        common = {"notify": [server.url], "isolation": "auto", "repository_interval_s": 1}
        links = {"run_links": {"url": f"http://{address}", "address": address}}
        path = {"PATH": f"{top}/bin:{os.environ['PATH']}"}
        self.laptop = DaemonProcess(top / "laptop", settings=common | {"slots": 0})
        self.worker = DaemonProcess(top / "worker", settings=common | {"slots": 4}, env=path)
        self.bare = DaemonProcess(top / "bare", settings=common | links, wrapper=WITHOUT_SANDBOX)
        self.rented = DaemonProcess(top / "rented", settings={"slots": 1})
        self.surprises: list[str] = []
        """The commands that did not end as expected. They must not keep the search from naming what has leaked."""
        self.branches: list[bytes] = []
        self.previews: list[bytes] = []

    def start(self) -> None:
        init_coterie(self.laptop.data_dir, "home")
        self.laptop.start().wait_until_ready()
        for daemon in (self.worker, self.bare):
            token = self.laptop.client.invite({"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0})["token"]
            join(daemon.data_dir, token, daemon.data_dir.name, (), 2)
            daemon.start()
        for daemon in (self.worker, self.bare):
            daemon.wait_until_ready()
        until(self.laptop.client.status, lambda status: status["connected"] == 2, WAIT_S_MAX)
        self.wait_for(self.worker)

    def wait_for(self, daemon: DaemonProcess) -> None:
        until(
            daemon.client.status, lambda status: status["digest"] == self.laptop.client.status()["digest"], WAIT_S_MAX
        )


class Project:
    """A Git repository on the laptop. `$KEY` in its commands is a private mark."""

    def __init__(self, coterie: Coterie, name: str, daemon: DaemonProcess | None = None) -> None:
        self.coterie = coterie
        self.daemon = daemon or coterie.laptop
        self.name = name
        self.tree = coterie.top / "projects" / name / "tree"
        self.write("a", "one\n")
        shell(self.tree, f"git init -qb main; git commit -q --allow-empty -m '{name}'; {COMMIT}")

    def write(self, name: str, text: str) -> None:
        (self.tree / name).parent.mkdir(parents=True, exist_ok=True)
        (self.tree / name).write_text(text)

    def plant(self, name: str, place: str) -> None:
        self.write(name, mark(f"private {place}"))

    def plant_credentials(self, directory: str, place: str) -> None:
        for name in CREDENTIAL_FILES:
            self.plant(f"{directory}/{name}", f"{name} in {place}")
        self.write(f"{directory}/deploy", f"-----BEGIN PRIVATE KEY-----\nMIIE\n{mark(f'private key in {place}')}")

    def run(self, script: str, code: int | None = 0, secret: str = "unused") -> str:
        """Return the output of a shell script, in which `coterie` and `python` are those of this test."""
        env = {
            **make_isolated_env(self.tree.parent),
            "COTERIE_SOCKET": str(self.daemon.socket),
            "KEY": mark(f"private secret in {secret}"),
        }
        functions = f'python() {{ {sys.executable} "$@"; }}; coterie() {{ python -m coterie.cli "$@"; }}'
        ended = subprocess.run(
            ["sh", "-c", f"{functions}\n{script}"],
            cwd=self.tree,
            env=env,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=WAIT_S_MAX,
        )
        if code not in (None, ended.returncode):
            self.coterie.surprises.append(f"{self.name}: {script}: exit code {ended.returncode}: {ended.stderr}")
        return ended.stdout + ended.stderr

    def read_branches(self) -> None:
        self.coterie.branches.append(shell(self.tree, "git log --patch --branches=fix").encode())


def plant_in_source_trees(project: Project) -> None:
    project.plant_credentials(".", "the source tree")
    project.plant_credentials("out", "the first content of --output")
    project.plant(".flaskenv", ".flaskenv")
    project.write("binary-key", f"\x30\x2e\x02\x01\x00\x30{mark('private key in DER')}")
    project.plant("keys/top.txt", "excluded file")
    project.plant("keys/old/deep.txt", "excluded file")
    project.write("notes", mark("members untracked file"))
    project.run(f"coterie exec --exclude 'keys/**/*.txt' --output out --env 'A={mark('members variable')}' true")


def plant_outside_git(project: Project) -> None:
    shell(project.tree, "rm -rf .git; echo local >.gitignore")
    project.plant("local", "ignored file outside Git")
    project.run("coterie exec true")


def plant_in_items_and_seeds(project: Project) -> None:
    project.write(".gitignore", "in\ndata\n")
    project.plant_credentials("in", "--each-file")
    project.plant("in/excluded", "excluded item")
    project.write("in/page", mark("members item"))
    project.run("coterie exec --each-file in --exclude excluded wc")
    project.plant("data/id_rsa", "key in a seed")
    project.run("coterie exec --state data true", REFUSED)
    project.run("coterie exec --state data --name seeded true", REFUSED)
    project.run("coterie state upload uploaded data", REFUSED)


def plant_in_maps_and_workflows(project: Project) -> None:
    project.write("ci.yml", "on: push\njobs: {a: {runs-on: ubuntu-latest, steps: [{uses: actions/checkout@v4}]}}")
    shell(project.tree, COMMIT)
    project.plant_credentials(".", "a map or a workflow")
    project.run("python -c 'from coterie import Client; list(Client().map(lambda item: item, [1]))'")
    project.run("coterie submit ci.yml --watch")


def plant_in_history(project: Project) -> None:
    project.write("old", mark("members history"))
    shell(project.tree, f"{COMMIT}; git rm -q old; {COMMIT}")
    project.run("coterie exec --apply true")
    project.plant("payroll", "excluded file in the history")
    shell(project.tree, COMMIT)
    project.run("coterie exec --apply --exclude payroll true", REFUSED)
    project.run("coterie exec --apply --exclude payroll --no-history true")


def plant_in_branches(project: Project) -> None:
    project.write("settings", "user\n\n\n\npassword\n")
    shell(project.tree, f"{COMMIT}; git update-index --skip-worktree settings")
    project.write("settings", f"user\n\n\n\n{mark('private edit that is hidden from Git')}\n")
    project.plant("notes", "untracked file with --branch")
    project.write("../list", "public\nsecret\n")
    script = (
        f'sed -i s/user/ann/ settings; case $0 in public) echo "{mark("public change")}";; *) echo "$KEY";; esac >a'
    )
    project.run(f"coterie exec --branch fix --secret KEY --each ../list sh -c '{script}'", 1, "a change")
    project.read_branches()


def plant_in_the_index(project: Project) -> None:
    project.write("ci.yml", "on: push\njobs: {a: {runs-on: ubuntu-latest, steps: [{uses: actions/checkout@v4}]}}")
    project.plant_credentials(".", "the index of Git")
    shell(project.tree, "git add -A")
    project.run("coterie exec --branch fix sh -c 'echo two >a'")
    project.read_branches()
    project.run("coterie submit ci.yml --watch")


def plant_in_arguments(project: Project) -> None:
    start = "coterie exec --secret KEY"
    project.run(f'{start} --branch fix sh -c "echo two >a # $KEY"', REFUSED, "arguments")
    project.read_branches()
    project.run(f'{start} --env "COPY=$KEY" true', REFUSED, "a variable")
    project.run(f'echo "$KEY" | {start} --stdin true', REFUSED, "standard input")
    project.run(f'echo "$KEY" | {start} --each - false', REFUSED, "a list")
    project.run(f'printf "a\\n$KEY" >../rows.csv; {start} --each-row ../rows.csv false', REFUSED, "rows")
    project.run(f'echo "$KEY" | {start} --each-chunk - true', REFUSED, "chunks")
    project.run(f'echo "$KEY" >../item; {start} --each-file ../item true', REFUSED, "the file of an item")
    project.run(f'mkdir out; echo "$KEY" >out/a; {start} --output out true', REFUSED, "the first content of --output")
    project.run(f'rm -r out; echo "$KEY" >notes; {start} true', REFUSED, "an untracked file")
    stored = 'echo "$KEY" | coterie secret set STORED; rm notes; coterie exec --secret STORED true "$KEY"'
    project.run(stored, REFUSED, "arguments, from the store")


def plant_in_results(project: Project) -> None:
    project.write("../list", "output\nfile\nadded\nleft\n")
    start = "coterie exec --secret KEY"
    project.run(f"{start} sh -c 'printenv KEY | base64; printenv KEY >&2'", 1, "the output of a command")
    in_file = "echo \"API_KEY='$KEY'\" >.env; coterie exec --secret-file .env --output out"
    project.run(f"{in_file} sh -c 'printenv API_KEY >out/a'", 1, "the file of a command")
    script = """case $0 in output) echo "$KEY";; file) echo "$KEY" >out/a;; added) echo "page $KEY" >"$COTERIE_ADD";;
        left) echo "$KEY" >left;; esac"""
    project.run(f"{start} --each ../list --jobs 1 --output out sh -c '{script}'", 73, "the result of an item")


def plant_in_states(project: Project) -> None:
    start = "coterie exec --secret KEY --state data"
    project.run(f"{start} --name ledger sh -c 'printf \"<<%s state>>\" members >data/a; cat data/a'")
    project.run(f"{start} --name ledger sh -c 'echo \"$KEY\" >data/b; coterie state save; true'", 1, "a state")
    other = Project(project.coterie, "another project")
    other.run("coterie exec --state data --name ledger cat data/a", REFUSED)


def plant_in_a_running_command(project: Project) -> None:
    coterie = project.coterie
    script = "printenv KEY; coterie state save; echo saved; exec sleep 600"
    started = project.run(f"coterie exec --secret KEY --state data --detach sh -c '{script}'", 0, "live output")
    run = started.split()[0]

    def preview(daemon: DaemonProcess) -> bytes:
        daemon.wait_for_run(run, lambda document: document["jobs"][0]["peer"], WAIT_S_MAX)
        return b64decode(daemon.client.get(f"/v1/exec/{run}/stdout")["data"])

    until(lambda: preview(coterie.laptop), lambda output: b"saved" in output, WAIT_S_MAX)
    coterie.previews += map(preview, (coterie.worker, coterie.bare))
    project.run(f"coterie cancel {run}; coterie output {run} --follow", 1)


def plant_in_a_schedule(project: Project) -> None:
    options = f"--cron '0 3 1 1 *' --name nightly --secret KEY --env 'A={mark('members variable of a schedule')}'"
    project.run(f"coterie exec {options} sh -c 'printenv KEY; printenv KEY >&2'", 0, "a schedule")
    project.run("coterie trigger -w nightly && coterie output nightly --follow", 1)


def plant_in_a_map(project: Project) -> None:
    def map_with_secret(arguments: str, place: str) -> None:
        program = f'import os; from coterie import Client; list(Client().map({arguments}, secrets=["KEY"]))'
        if "contains the secret KEY" not in project.run(f"python -c '{program}'", 1, place):
            project.coterie.surprises.append(f"a map has accepted a secret in {place}")

    map_with_secret('lambda name: os.environ[name], ["KEY"]', "the result of a map")
    map_with_secret('lambda item: 1, [os.environ["KEY"]]', "the item of a map")
    project.write("notes", mark("private secret in an untracked file of a map"))
    map_with_secret("lambda item: 1, [1]", "an untracked file of a map")


def plant_in_a_package_index(project: Project) -> None:
    index = project.coterie.server.url.replace("//", f"//ann:{quote(mark('private login of an index'))}@")
    project.write("requirements.txt", "teamlib")
    script = f"export PIP_INDEX_URL={index}simple; coterie exec --requirements requirements.txt true"
    if "needs your login" not in (output := project.run(script, 1)):
        project.coterie.surprises.append(output)
    index = project.coterie.server.url + quote(mark("private token in the path of an index"))
    start = f"export PIP_INDEX_URL={index}/simple; coterie exec --requirements requirements.txt"
    project.run(f"{start} true", 1)
    project.run(f"{start} --secret COTERIE_INDEX_LOGIN={index}/simple true", 1)


def plant_on_machines(project: Project) -> None:
    coterie = project.coterie
    (coterie.top / "bin" / "old").mkdir()
    for name in (".env", "old/.env"):
        (coterie.top / "bin" / name).write_text(mark(f"private {name} on the PATH"))
    (coterie.top / "diary").write_text(mark("private file of a machine without a sandbox"))
    start = f"coterie exec --env TOP={coterie.top}"
    project.run(f"{start} sh -c 'cat $TOP/bin/.env $TOP/bin/old/.env; true'")
    project.run(f"{start} --on bare --detach sh -c 'cat $TOP/diary'", None)
    coterie.wait_for(coterie.bare)
    Project(coterie, "on bare", coterie.bare).run("coterie exec --on bare true")  # it would take the older job first
    script = 'case $0 in http*) python3 -c "$1" "$0";; *) echo "$2" >"$COTERIE_ADD";; esac'
    fetch = "import sys, urllib.request as r; print(r.build_opener(r.ProxyHandler(dict())).open(sys.argv[1]).read())"
    project.run(f"echo start | coterie exec --each - sh -c '{script}' {{}} '{fetch}' {coterie.server.url}")


def plant_in_a_push(project: Project) -> None:
    project.write(".github/workflows/release.yml", RELEASE)
    shell(project.tree, f"{COMMIT}; git clone -q --bare . ../app.git")
    project.run('echo "$KEY" | coterie secret set UPLOAD_TOKEN --shared', 0, "the jobs of a push")
    project.run('coterie repository add "$PWD/../app.git"')
    shell(project.tree, "git commit -q --allow-empty -m second; git push -q ../app.git main")
    notifications = project.coterie.server.notifications
    until(lambda: find_marks(notifications), lambda marks: "public failure" in marks, WAIT_S_MAX)


def use_a_temporary_machine(coterie: Coterie) -> None:
    token = coterie.laptop.run_command("invite", "--temporary").stdout.strip()
    join(coterie.rented.data_dir, token, "rented", (), 1)
    coterie.rented.start().wait_until_ready()
    coterie.wait_for(coterie.rented)
    Project(coterie, "rented", coterie.rented).run("coterie output ledger; coterie state download ledger copy", None)
    if "UPLOAD_TOKEN" in (listed := Project(coterie, "admin").run("coterie peer remove --yes rented")):
        coterie.surprises.append(listed)


def iter_link_pages(coterie: Coterie) -> Iterator[bytes]:
    """Yield all that the pages of a run link load."""
    opener = build_opener(ProxyHandler({}))
    for run in coterie.bare.client.runs(1000)["runs"]:
        link = coterie.bare.client.put(f"/v1/run-links/{run['run']}")["url"]
        document = f"/v1/workflows/{run['run']}"
        jobs = [quote(job["id"]) for job in coterie.bare.client.run(run["run"])["jobs"] if job["peer"]]
        logs = (f"{document}/{form}/{job}" for job in jobs for form in ("logs", "lines"))
        for path in ("", f"/v1/runs/{run['run']}", document, f"{document}/steps", *logs):
            with opener.open(link + path, timeout=WAIT_S_MAX) as response:
                yield response.read()


@pytest.fixture
def coterie(tmp_path, monkeypatch) -> Iterator[Coterie]:
    forget_indexes(monkeypatch)
    (tmp_path / "bin").mkdir()
    with Server() as server:
        serving = threading.Thread(target=server.serve_forever)
        serving.start()
        coterie = Coterie(tmp_path, server)
        try:
            with kill_on_exit(coterie.laptop, coterie.worker, coterie.bare, coterie.rented):
                coterie.start()
                yield coterie
        finally:
            server.shutdown()
            serving.join()


SCENARIOS: list[Callable[[Project], None]] = [value for name, value in globals().items() if name.startswith("plant_")]


def test_no_planted_credential_leaves_its_owner(coterie: Coterie) -> None:
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda scenario: scenario(Project(coterie, scenario.__name__)), SCENARIOS))
    use_a_temporary_machine(coterie)
    coterie.wait_for(coterie.bare)
    pages = find_marks(iter_link_pages(coterie))
    for daemon in (coterie.rented, coterie.bare, coterie.worker):
        daemon.stop()
    on_members = find_marks(iter_stored(coterie.worker.data_dir)) | find_marks(iter_stored(coterie.bare.data_dir))
    elsewhere = {
        "the branches": find_marks(coterie.branches),
        "the run links": pages,
        "the notifications": find_marks(coterie.server.notifications),
        "the temporary machine": find_marks(iter_stored(coterie.rented.data_dir)),
        "the previews": find_marks(coterie.previews),
    }
    leaks = [f"{found} on the members" for found in on_members if found.startswith("private")]
    for place, marks in elsewhere.items():
        leaks += (f"{found} in {place}" for found in marks if not found.startswith("public"))
    assert not leaks, "\n".join(sorted(leaks))
    assert not coterie.surprises, "\n".join(coterie.surprises)
    assert on_members >= {f"members {place}" for place in ("untracked file", "variable", "item", "history", "state")}
    assert "public change" in elsewhere["the branches"]
    assert "public failure" in elsewhere["the run links"]
