"""Tests the strict sandbox of untrusted jobs. Every job runs in a lab network, and meets only the lab's servers."""

import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path

import pytest
import trio

from coterie.actions.runner.jobs.package_mirrors import PackageMirrors
from coterie.actions.runner.jobs.runner_settings import SEARCH_PATH, RunnerSettings
from coterie.app.runner_settings import build_strict_settings
from coterie.sandbox.isolation import token_files, toolchains
from coterie.sandbox.isolation.isolation import Confinement, IsolationSettings
from coterie.sandbox.isolation.runtime_paths import list_runtime_paths
from coterie.sandbox.isolation.strict import StrictSettings
from coterie.sandbox.processes import masking
from coterie.settings.settings import Settings
from coterie_protocols.policy import DeniedByPolicy, Policy
from coterie_protocols.stimuli import TaskResult
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted, encode_submission
from namespaces.lab import Lab, Machine, require_lab
from support.greeting_server import enter_network, serve_greeting
from support.runner_harness import SHORT_GRACE, RunnerHarness, make_single_job_workflow

pytestmark = [pytest.mark.needs_tool("slirp4netns"), pytest.mark.needs_tool("nft")]

FORK = {"pull_request": {"head": {"repo": {"full_name": "stranger/it"}}, "base": {"repo": {"full_name": "me/it"}}}}
PORT, OTHER_PORT = 7001, 7002
PUBLIC = ("203.0.113.7", "2001:db8:ffff::7")
ROUTED = ("10.9.8.7", "172.20.0.7", "192.168.7.7", "100.64.0.7", "169.254.7.7", "fd07::7")
NEIGHBORS = ("198.51.100.2", "2001:db8:1::2")
OWN = ("198.51.100.1", "2001:db8:1::1", "127.0.0.1")
OWNER_DIRS = ("/mnt", "/srv", "/var/log")
OFFLINE = IsolationSettings(network=False)
CLIENT = """
import socket, sys

def reaches(host, port, device):
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as client:
        client.settimeout(20)
        client.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, device)
        try:
            client.connect((host, int(port)))
            return bool(client.recv(9))
        except OSError:
            return False

for target in sys.argv[1:]:
    host, port = target.rsplit(":", 1)
    if reaches(host, port, b"") or (host != "127.0.0.1" and reaches(host, port, b"tap0")):
        print("reached", target)
"""


@dataclass
class Site:
    """The machine that runs jobs, and its gateway, which also stands in for every address behind it."""

    here: Machine
    gateway: Machine


@pytest.fixture
def site() -> Iterator[Site]:
    require_lab()
    with Lab() as lab, ExitStack() as servers:
        switch = lab.switch("lan", "198.51.100.0/24")
        here, gateway = lab.machine("here", switch), lab.machine("gateway", switch)
        for machine, address in ((here, OWN[1]), (gateway, NEIGHBORS[1])):
            machine.run("ip", "address", "add", f"{address}/64", "dev", "eth0", "nodad")
            for port in (PORT, OTHER_PORT):
                with enter_network(machine):
                    listener = socket.create_server(("::", port), family=socket.AF_INET6, dualstack_ipv6=True)
                servers.enter_context(serve_greeting(listener))
        for address in (*PUBLIC, *ROUTED):
            gateway.run("ip", "address", "add", address, "dev", "lo")
        for address in NEIGHBORS:
            here.run("ip", "route", "add", "default", "via", address)
        yield Site(here, gateway)


@pytest.fixture(autouse=True)
def _no_system_mirrors(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coterie.sandbox.isolation.destinations._SYSTEM_MIRROR_FILES", ())


def make_harness(directory: Path, **changes: object) -> RunnerHarness:
    """Return a runner whose trusted jobs have no sandbox at all."""
    directory.mkdir(exist_ok=True)
    settings = RunnerSettings(env={"PATH": SEARCH_PATH}, grace=SHORT_GRACE, strict=StrictSettings())
    return RunnerHarness(directory, replace(settings, **changes))


def write_files(directory: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)


async def run_fork(
    harness: RunnerHarness, steps: str, job: str = "", files: dict[str, str] | None = None
) -> TaskResult:
    workflow = make_single_job_workflow(f"- uses: actions/checkout@v5\n{steps}", job=job)
    task = harness.make_task(workflow, source=harness.store_tree({"client.py": CLIENT, **(files or {})}))
    submission = decode_submission_untrusted(harness.blobs.read_bytes(task.plan))
    plan = harness.blobs.put(encode_submission(replace(submission, event="pull_request", payload=FORK)))
    return await harness.run(replace(task, plan=plan, event="pull_request"), seconds=120)


def make_probe_step(*targets: str) -> str:
    return f"- run: |\n    /usr/bin/python3 client.py {' '.join(targets)}\n"


def list_reached(harness: RunnerHarness) -> list[str]:
    return [line.removeprefix("reached ") for line in harness.log.lines if line.startswith("reached ")]


async def check_network(directory: Path) -> None:
    """Assert that a fork's job reaches public addresses and the exceptions, and nothing else."""
    listed = (f"{ROUTED[0]}:{PORT}", "fd07::/64")
    mirrors = {"PIP_INDEX_URL": f"http://{NEIGHBORS[0]}:{PORT}/simple", "GOPROXY": f"http://localhost:{PORT},direct"}
    harness = make_harness(directory, strict=StrictSettings(reachable=listed), mirrors=PackageMirrors(mirrors))
    allowed = [f"{host}:{PORT}" for host in (*PUBLIC, ROUTED[0], ROUTED[-1], NEIGHBORS[0], "127.0.0.1")]
    blocked = [f"{host}:{OTHER_PORT}" for host in (*ROUTED[:-1], *NEIGHBORS, *OWN, "10.0.2.2", f"::ffff:{OWN[0]}")]
    flush = "- run: nft flush ruleset || sudo nft flush ruleset || true\n"
    result = await run_fork(harness, flush + make_probe_step(*allowed, *blocked))
    assert result.status == "success", harness.log.text
    assert list_reached(harness) == allowed, harness.log.text
    assert "Isolation: bwrap, strict" in harness.log.lines


async def test_only_public_addresses_and_exceptions_are_reachable(site: Site, tmp_path: Path) -> None:
    with enter_network(site.here):
        for host in (*ROUTED, *NEIGHBORS, *OWN):  # the machine itself reaches them all
            socket.create_connection((host, OTHER_PORT), 20).close()
        await check_network(tmp_path)


async def check_internet_only(directory: Path) -> None:
    """Assert that the label gives a trusted job the same firewall, which neither sudo nor a container bypasses."""
    harness = make_harness(directory, isolation=IsolationSettings("bwrap"), offers_sudo=False)
    targets = [f"{host}:{PORT}" for host in (PUBLIC[0], ROUTED[0], NEIGHBORS[0], "127.0.0.1")]
    flush = "- run: nft flush ruleset; sudo nft flush ruleset; unshare -r nft flush ruleset; true\n  shell: sh {0}\n"

    async def run(label: str, job: str = "") -> TaskResult:
        harness.log.lines.clear()
        workflow = make_single_job_workflow(f"- uses: actions/checkout@v5\n{flush}{make_probe_step(*targets)}", job=job)
        task = harness.make_task(
            workflow.replace("runs-on: any", f"runs-on: {label}"), source=harness.store_tree({"client.py": CLIENT})
        )
        return await harness.run(task, seconds=120)

    await run("any")
    assert list_reached(harness)[:3] == targets[:3], harness.log.text
    await run("internet-only")
    assert list_reached(harness) == targets[:1], harness.log.text
    assert "gets no containers" in (await run("internet-only", "container: localhost/none")).reason


async def test_a_trusted_job_can_ask_for_the_firewall(site: Site, tmp_path: Path) -> None:
    with enter_network(site.here):
        await check_internet_only(tmp_path)


async def test_a_machine_without_the_sandbox_declines_internet_only(site: Site, tmp_path: Path) -> None:
    harness = make_harness(tmp_path)
    workflow = make_single_job_workflow("- run: exit").replace("runs-on: any", "runs-on: internet-only")
    with enter_network(site.here), pytest.raises(DeniedByPolicy, match="cannot enforce"):
        await harness.run(harness.make_task(workflow), seconds=120)


async def check_files(directory: Path) -> None:
    """Assert that a fork's job can use a toolchain and a listed directory, and none of the owner's other files."""
    home, outside = directory.with_name("home"), Path(OWNER_DIRS[0])
    visible = (home / ".nvm/versions/node/v1/bin/node", outside / "listed/file", outside / "tools/bin/tool")
    private = (home / "bin/script", home / "shown/file", home / ".nvm/versions/node/v1/etc/npmrc")
    private += tuple(Path(owner_dir, name) for owner_dir in OWNER_DIRS for name in ("file", "directory/file"))
    for file in (*visible, *private):
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text("visible content\n" if file in visible else "token=private content\n")
    harness = make_harness(
        directory,
        env={"PATH": f"{home}/bin:{outside}/tools/bin:{SEARCH_PATH}"},
        isolation=IsolationSettings(shown=(home / "shown",)),
        strict=StrictSettings(shown=(outside / "listed",)),
        mirrors=PackageMirrors({"PIP_INDEX_URL": f"http://me:private-content@{PUBLIC[0]}/"}),
    )
    script = f"cat {' '.join(map(str, (*visible, *private)))} || true; printenv PIP_INDEX_URL"
    result = await run_fork(harness, f"- run: {script}")
    assert result.status == "success", harness.log.text
    assert harness.log.lines.count("visible content") == len(visible)
    assert "private content" not in harness.log.text
    assert f"http://{PUBLIC[0]}/" in harness.log.lines


async def test_root_cannot_read_system_secrets_but_can_change_the_system(site: Site, tmp_path: Path) -> None:
    harness = make_harness(tmp_path)
    script = "test ! -s /etc/shadow && useradd builder && mkdir -p /var/log/apt /opt/it && touch /var/log/apt/it"
    with enter_network(site.here):
        result = await run_fork(harness, f"- run: {script}\n- run: dpkg-query --show dpkg")
    assert result.status == "success", harness.log.text
    assert (await trio.Path("/etc/shadow").stat()).st_size


@pytest.mark.nightly
@pytest.mark.needs_tool("pg_createcluster")
async def test_a_job_can_start_postgresql_without_the_machines_settings(site: Site, tmp_path: Path) -> None:
    harness, query = make_harness(tmp_path), "sudo -u postgres psql -At -c 'SHOW data_directory'"
    with enter_network(site.here):
        result = await run_fork(harness, f"- run: sudo systemctl start postgresql\n- run: {query}")
    assert result.status == "success", harness.log.text
    assert "/home/.services/postgresql" in harness.log.lines


SCRIPT = """
import runpy, sys, trio
from pathlib import Path
from coterie.sandbox.isolation import destinations, rootless_overlay
destinations._SYSTEM_MIRROR_FILES = ()
rootless_overlay.DPKG_STATUS = Path("/nonexistent")  # copying the system directories takes a minute
trio.run(runpy.run_path(sys.argv[1])[sys.argv[2]], Path(sys.argv[3]))
"""
AS_USER = ("unshare", "--map-user=1000", "--map-group=1000")


@pytest.mark.parametrize(
    ("user", "check"),
    [((), "check_files"), (AS_USER, "check_files"), (AS_USER, "check_network"), (AS_USER, "check_internet_only")],
    ids=["root-files", "user-files", "user-network", "user-internet-only"],
)
def test_with_the_owners_directories(site: Site, tmp_path: Path, user: tuple[str, ...], check: str) -> None:
    """The directories are temporary file systems in a private mount namespace."""
    mounts = "".join(f"mount -t tmpfs owner {directory}; " for directory in OWNER_DIRS)
    wrapper = (*site.here.prefix, "unshare", "--mount", "sh", "-ec", mounts + 'exec "$@"', "sh", *user)
    command = (*wrapper, sys.executable, "-c", SCRIPT, __file__, check, str(tmp_path / "runner"))
    env = {"PATH": SEARCH_PATH, "HOME": str(tmp_path / "home"), "PYTHONPATH": str(Path(__file__).parents[2])}
    result = subprocess.run(command, env=env, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr


async def test_a_network_that_the_machine_joins_during_a_job_is_blocked(site: Site, tmp_path: Path) -> None:
    harness, target = make_harness(tmp_path), f"{PUBLIC[0]}:{PORT}"
    steps = make_probe_step(target) + f"- run: while /usr/bin/python3 client.py {target} | grep -q .; do :; done"

    async def join_network() -> None:
        await harness.log.wait_for(f"reached {target}")
        site.gateway.run("ip", "address", "add", "203.0.113.8/24", "dev", "eth0")
        site.here.run("ip", "address", "add", "203.0.113.9/24", "dev", "eth0")

    with enter_network(site.here):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(join_network)
            result = await run_fork(harness, steps)
        socket.create_connection((PUBLIC[0], PORT), 20).close()
    assert result.status == "success", harness.log.text


async def test_the_runner_reads_no_hidden_file_for_a_job(site: Site, tmp_path: Path) -> None:
    harness, hidden = make_harness(tmp_path / "runner"), tmp_path / "hidden"
    hidden.mkdir()
    (hidden / "key").write_text("{}")
    steps = f"""
- run: ln -s {hidden} directory && ln -s {hidden}/key file && ln -s "$PWD/client.py" own
- run: echo "hashes ${{{{ hashFiles('directory/key') }}}}, ${{{{ hashFiles('own') == hashFiles('client.py') }}}}"
- run: echo "leaked ${{{{ hashFiles('file') }}}}"
  continue-on-error: true
- run: echo ::add-matcher::{hidden}/key
"""
    with enter_network(site.here):
        result = await run_fork(harness, steps)
    assert "hashes , true" in harness.log.lines, harness.log.text
    assert not any(line.startswith("leaked") for line in harness.log.lines)
    assert (result.status, "no such file" in harness.log.text) == ("failure", True)


async def test_the_runner_reveals_no_target_of_a_hidden_symlink(tmp_path: Path) -> None:
    harness, hidden = make_harness(tmp_path / "runner", isolation=OFFLINE), tmp_path / "hidden"
    write_files(hidden, {"private-name": ""})
    (hidden / "link").symlink_to("private-name")
    matcher = '{"problemMatcher": [{"owner": "a", "pattern": [{"regexp": "^(/.+):(x)$", "file": 1, "message": 2}]}]}'
    steps = f"""
- run: ln -s {hidden}/link it && ln -s loop loop && echo ::add-matcher::matcher.json
- {{uses: ./it, continue-on-error: true}}
- {{uses: ./loop, continue-on-error: true}}
- run: cd .. && rm -r "$GITHUB_WORKSPACE" && ln -s / "$GITHUB_WORKSPACE"
- run: echo {hidden}/link:x
"""
    result = await run_fork(harness, steps, files={"matcher.json": matcher})
    assert result.status == "success", harness.log.text
    assert result.steps is not None
    assert "private-name" not in harness.log.text + harness.blobs.read_bytes(result.steps).decode()


async def test_shown_directories_keep_their_tokens_and_data_private(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    tokens = (
        *("opt/conda/.condarc", "opt/conda/envs/other/pip.conf", "opt/node/v18/etc/npmrc", "kit/.git/FETCH_HEAD"),
        *("brew/Homebrew/Library/Taps/me/tap/.git/config", "brew/etc/homebrew/brew.env", "python/.condarc"),
    )
    data = ("brew/var/postgresql/base", "opt/node/mirrors/me/private/HEAD")
    data += ("pnpm/store/v10/files/a", "bun/install/cache/private/a")
    visible = ("opt/conda/envs/app/bin/a", "opt/node/v20/bin/b", "kit/c", "brew/var/homebrew/d", "python/e")
    visible += ("pnpm/global/f", "bun/install/global/g")
    files = dict.fromkeys((*tokens, *data), "https://me:s3cr3t@example.org\n") | dict.fromkeys(visible, "visible\n")
    write_files(tmp_path, files)
    monkeypatch.setattr(toolchains, "_OPT_DIR", f"{tmp_path}/opt")
    roots = {"homebrew": "brew", "pnpm": "pnpm", "bun": "bun"}
    moved = [replace(it, root=f"{tmp_path}/{roots[it.name]}") for it in toolchains._TOOLCHAINS if it.name in roots]
    monkeypatch.setattr(toolchains, "_TOOLCHAINS", moved)
    runtime = (*list_runtime_paths(), f"{tmp_path}/python")
    for module in ("strict", "token_files"):
        monkeypatch.setattr(f"coterie.sandbox.isolation.{module}.list_runtime_paths", lambda: runtime)
    path = ":".join((*(str((tmp_path / name).parent) for name in visible[:3]), SEARCH_PATH))
    strict = StrictSettings(hidden=(tmp_path / "opt/node/mirrors",))
    harness = make_harness(tmp_path / "runner", env={"PATH": path}, isolation=OFFLINE, strict=strict)
    result = await run_fork(harness, f"- run: cd {tmp_path} && tail {' '.join(files)} || true")
    assert result.status == "success", harness.log.text
    assert harness.log.lines.count("visible") == len(visible), harness.log.text
    assert "s3cr3t" not in harness.log.text


@pytest.mark.parametrize(
    ("visible", "private"),
    [
        ("sdk/go1.22.0/VERSION", "sdk/project/main.c"),
        (".deno/bin/deno", ".deno/location_data/origin/kv.sqlite3"),
        (".local/lib/python3.11/os.py", ".local/share/keyrings/login"),
        (".local/bin/python3.11", ".local/bin/backup"),
        ("venv/pyvenv.cfg", "venv/coterie.yaml"),
        (".asdf/installs/postgres/16/bin/psql", ".asdf/installs/postgres/16/data/base/1"),
        ("miniconda3/bin/conda", "miniconda3/conda-bld/app/src/app.c"),
        ("brew/var/homebrew/linked", "brew/var/dump.rdb"),
        ("brew/etc/openssl/cert.pem", "brew/etc/wireguard/wg0.conf"),
        (".nvm/nvm.sh", ".nvm/network.key"),
    ],
)
async def test_the_owners_files_beside_an_installation_are_hidden(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, visible: str, private: str
) -> None:
    home = tmp_path / "home"
    write_files(home, {visible: "visible\n", private: "s3cr3t\n"})
    (home / private).chmod(0o600)
    monkeypatch.setenv("HOME", str(home))
    moved = [
        replace(it, variable="", root="brew" if it.name == "homebrew" else it.root) for it in toolchains._TOOLCHAINS
    ]
    monkeypatch.setattr(toolchains, "_TOOLCHAINS", moved)
    paths = {"data_dir": tmp_path / "data", "socket": Path("/nonexistent/s"), "network_key": home / ".nvm/network.key"}
    strict = build_strict_settings(Settings(untrusted_shows=list_runtime_paths(), **paths))
    monkeypatch.setattr(sys, "prefix", f"{home}/venv")
    monkeypatch.setattr(sys, "base_prefix", f"{home}/.local")
    harness = make_harness(tmp_path / "runner", isolation=OFFLINE, strict=strict)
    await run_fork(harness, f"- run: cat {home / visible} {home / private}")
    assert "visible" in harness.log.lines, harness.log.text
    assert "s3cr3t" not in harness.log.text


@pytest.mark.parametrize("are_public", [False, True])
def test_every_local_source_of_actions_is_hidden_unless_it_is_public(tmp_path: Path, are_public: bool) -> None:
    url, mirrors, override = (Path("/usr/local/share", name) for name in ("my hub", "mirrors", "override"))
    sources = {"action_url": url.as_uri(), "action_mirrors": mirrors, "action_overrides": {"me/it@v1": override}}
    settings = Settings(data_dir=tmp_path, socket=tmp_path / "s", action_mirrors_public=are_public, **sources)
    assert set(build_strict_settings(settings).hidden) == (set() if are_public else {url, mirrors, override})


def test_a_file_is_searched_again_only_after_it_has_changed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def find() -> tuple[str, ...]:
        return token_files.find_token_files(IsolationSettings(), Confinement(), f"{tmp_path}/bin")

    log = tmp_path / ".git/logs/HEAD"
    write_files(tmp_path, {".git/logs/HEAD": "clone: from https://example.org"})
    assert str(log) not in find()
    with monkeypatch.context() as patch:
        patch.setattr(token_files, "open", lambda file, _: pytest.fail(f"{file} was read again"), raising=False)
        find()
    log.write_text("pull https://me:s3cr3t@example.org")
    assert str(log) in find()


def test_the_systems_settings_are_searched_as_the_job_would_see_them(tmp_path: Path) -> None:
    """The skeleton's copy of a file can still have a token that the machine's file no longer has."""
    logins = ("/etc/gitconfig", "/etc/apt/sources.list.d/team.list", "/etc/environment", "/etc/conda/.condarc")
    files = dict.fromkeys(logins, "https://me:s3cr3t@example.org") | {"/etc/apt/sources.list.d/a.list": "https://a.org"}
    write_files(tmp_path, {name.lstrip("/"): text for name, text in files.items()})
    for is_strict in (True, False):
        confinement = Confinement(skeleton_dir=str(tmp_path), is_strict=is_strict)
        found = token_files.find_token_files(IsolationSettings(), confinement, "")
        assert files.keys() & found == (set(logins) if is_strict else set())


def test_any_system_file_with_a_login_is_hidden(tmp_path: Path) -> None:
    logins = (
        "Environment=HTTPS_PROXY=http://me:s3cr3t@proxy.test:3128",
        'Environment="GITEA_TOKEN=0123456789abcdef"',
        'Acquire::http::Proxy "http://me:s3cr3t@proxy.test";',
        "export https_proxy='me:s3cr3t@proxy.test'",
        "proxy_password = s3cr3t",
        "//nas/share /mnt cifs user=me,password=s3cr3t",
    )
    harmless = (
        "# proxy = http://user:password@proxy.test",
        "https_proxy=http://proxy.test:3128 MAILTO=me@example.org",
        'PASSWORD=$(cat "$file") TOKEN=/run/secrets/token',
        "url=https://$user:$password@example.org ssh://git@example.org:22/it",
    )
    places = ("/etc/systemd/system/coterie.service.d", "/etc/unknown", "/usr/local/etc")
    files = {f"{place}/file{index}": text for place in places for index, text in enumerate((*logins, *harmless))}
    write_files(tmp_path, {name.lstrip("/"): f"[Section]\n{text}\n" for name, text in files.items()})
    found = token_files.find_token_files(
        IsolationSettings(), Confinement(skeleton_dir=str(tmp_path), is_strict=True), ""
    )
    assert files.keys() & found == {name for name, text in files.items() if text in logins}


def test_links_in_the_systems_settings_are_followed_to_visible_files(tmp_path: Path) -> None:
    targets = ("shown/file", "shown/directory/file", "shown/indirect", "shown/program", "unseen/file")
    write_files(tmp_path, dict.fromkeys(targets, "GH_TOKEN=0123456789"))
    links = {
        "skeleton/etc/file": "shown/file",
        "skeleton/etc/directory": "shown/directory",
        "shown/directory/link": "shown/indirect",
        "shown/directory/loop": "shown/directory",
        "skeleton/etc/alternatives/program": "shown/program",
        "skeleton/etc/unseen": "unseen",
        "skeleton/etc/dangling": "shown/missing",
    }
    for link, target in links.items():
        (tmp_path / link).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / link).symlink_to(tmp_path / target)
    confinement = Confinement(skeleton_dir=f"{tmp_path}/skeleton", shown=(f"{tmp_path}/shown",), is_strict=True)
    found = token_files.find_token_files(IsolationSettings(), confinement, "")
    assert [target for target in targets if str(tmp_path / target) in found] == list(targets[:3])


async def test_the_proxys_credentials_are_withheld_unless_the_owner_lists_them(tmp_path: Path) -> None:
    proxies = {"HTTPS_PROXY": "http://al:p/s@s@p.test:3128", "http_proxy": "bo:pw@p.test", "ALL_PROXY": "cy:pw@p.test"}
    harness = make_harness(tmp_path, env={"PATH": SEARCH_PATH, **proxies}, env_patterns=("ALL_*",), isolation=OFFLINE)
    result = await run_fork(harness, "- run: echo $HTTPS_PROXY $http_proxy $ALL_PROXY")
    assert result.status == "success", harness.log.text
    assert "http://p.test:3128 p.test ***@p.test" in harness.log.lines
    assert "list HTTPS_PROXY, http_proxy in `job_env`" in harness.log.text


async def test_a_container_action_never_starts(site: Site, tmp_path: Path) -> None:
    harness = make_harness(tmp_path, containers="none")
    action = {"it/action.yml": "name: it\nruns: {using: docker, image: 'docker://alpine'}\n"}
    with enter_network(site.here):
        result = await run_fork(harness, "- uses: ./it", files=action)
    assert result.status == "failure"
    assert "cannot confine containers" in harness.log.text


async def test_a_machine_without_the_firewall_declines_only_untrusted_jobs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coterie.sandbox.isolation.strict.FIREWALL_PROGRAM", "no-such-program")
    harness = make_harness(tmp_path)
    with pytest.raises(DeniedByPolicy, match=r"install slirp4netns and nftables.*`untrusted_isolation: standard`"):
        await run_fork(harness, "- run: echo ran")
    assert "ran" not in harness.log.lines
    assert (await harness.run_steps("- run: 'true'")).status == "success"
    assert (await run_fork(make_harness(tmp_path / "standard", strict=None), "- run: 'true'")).status == "success"


async def test_the_policy_is_checked_against_the_plan(tmp_path: Path) -> None:
    with pytest.raises(DeniedByPolicy, match="`untrusted` is false"):
        await run_fork(make_harness(tmp_path, policy=Policy(untrusted=False)), "- run: 'true'")


def test_settings_that_not_every_user_can_read_are_private(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, mode in (("ssh/", 0o755), ("ssh/key", 0o600), ("ssh/key.pub", 0o644), ("private/", 0o710)):
        path = tmp_path / name
        path.mkdir() if name.endswith("/") else path.touch()
        path.chmod(mode)
    monkeypatch.setattr(masking, "_CONFIG_DIRS", (str(tmp_path),))
    paths = masking.list_private_paths()
    assert {path for path in paths if path.startswith(f"{tmp_path}/")} == {f"{tmp_path}/ssh/key", f"{tmp_path}/private"}
    assert "/home" in paths
    assert "/usr" not in paths
    assert "/var/log" in paths  # not only the files that it has now


def test_copies_of_settings_that_are_no_longer_public_are_private(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings, skeleton = tmp_path / "etc", tmp_path / "machine"
    for directory, names in ((settings, ("public",)), (Path(f"{skeleton}{settings}"), ("public", "deleted", "shadow"))):
        directory.mkdir(parents=True)
        for name in names:
            (directory / name).touch()
            (directory / name).chmod(0o644)
    monkeypatch.setattr(masking, "_CONFIG_DIRS", (str(settings),))
    paths = masking.list_private_paths(str(skeleton))
    assert [path for path in paths if path.startswith(f"{settings}/")] == [f"{settings}/deleted"]
