"""Tests that the machine's Git configuration does not change a checkout, while the job's own configuration does."""

from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread

import pytest

from coterie.actions.runner.job_helpers.git.git_program import Git
from coterie_protocols.errors import UserError
from support.checkout_harness import CheckoutHarness, run_git

pytestmark = pytest.mark.slow

CHECKOUT = "- uses: actions/checkout@v5\n"
IS_UNCHANGED = "- run: printf '3\\n' | cmp - file && test -L link && test ! -e $RUNNER_TEMP/hooked\n"


def configure_machine(*commands: str) -> str:
    """Return a step that gives the job a system configuration of its own, and runs the commands to fill it."""
    lines = (
        "export GIT_CONFIG_SYSTEM=$RUNNER_TEMP/gitconfig",
        "echo GIT_CONFIG_SYSTEM=$GIT_CONFIG_SYSTEM >>$GITHUB_ENV",
        *commands,
    )
    return "- run: |\n" + "".join(f"    {line}\n" for line in lines)


@pytest.fixture
def harness(tmp_path: Path) -> CheckoutHarness:
    harness = CheckoutHarness(tmp_path)
    (harness.root / ".gitattributes").write_text("file filter=other\n")
    (harness.root / "link").symlink_to("file")
    run_git(harness.root, "add", ".")
    run_git(harness.root, "commit", "-qm", "attributes")
    return harness


def commit_large_file(repository: Path) -> None:
    run_git(repository, "lfs", "install", "--local")
    run_git(repository, "lfs", "track", "*.bin")
    (repository / "model.bin").write_text("weights")
    run_git(repository, "add", ".")
    run_git(repository, "commit", "-qm", "large")


@pytest.mark.parametrize(
    "commands",
    [
        ("git config --system core.autocrlf true", "git config --system core.symlinks false"),
        ("git config --system filter.other.smudge 'tr 3 4'",),
        (
            "echo '* text eol=crlf' >$RUNNER_TEMP/attributes",
            "git config --file $RUNNER_TEMP/included core.attributesFile $RUNNER_TEMP/attributes",
            "git config --system include.path included",
        ),
        (
            "mkdir $RUNNER_TEMP/hooks && cd $RUNNER_TEMP/hooks",
            "printf '#!/bin/sh\\ntouch $RUNNER_TEMP/hooked' >post-index-change && chmod +x post-index-change",
            "git config --system core.hooksPath $PWD && git config --system init.templateDir $RUNNER_TEMP",
        ),
    ],
    ids=["conversions", "filter", "attributes", "hooks"],
)
async def test_system_configuration_does_not_change_the_files(
    harness: CheckoutHarness, commands: tuple[str, ...]
) -> None:
    await harness.assert_succeeds(configure_machine(*commands) + CHECKOUT + IS_UNCHANGED)


async def test_system_configuration_still_selects_the_route_to_a_remote(harness: CheckoutHarness) -> None:
    steps = configure_machine(
        'export TOOL="$RUNNER_TEMP/a \\"b\\".c/tool" && git init -q -b main "$TOOL" && cd "$TOOL"',
        "echo tool >name && git add name && git -c user.name=a -c user.email=a@example.org commit -qm tool",
        'git config --system "url.file://$TOOL.insteadOf" http://127.0.0.1:1/its/tool',
        "git config --system core.autocrlf true",
    )
    steps += CHECKOUT + "  with: {repository: its/tool, github-server-url: 'http://127.0.0.1:1'}\n"
    await harness.assert_succeeds(steps + "- run: echo tool | cmp - name")


async def test_configuration_from_an_earlier_step_applies(harness: CheckoutHarness) -> None:
    steps = "- run: git config --global core.autocrlf true\n" + CHECKOUT
    await harness.assert_succeeds(steps + "- run: printf '3\\r\\n' | cmp - file")


@pytest.mark.needs_tool("git-lfs")
@pytest.mark.parametrize("scope", ["--system", ""], ids=["system", "job"])
async def test_installed_lfs_filters_download_nothing(harness: CheckoutHarness, scope: str) -> None:
    """The file was never pushed, so a download would fail."""
    commit_large_file(harness.root)
    await harness.assert_succeeds(
        configure_machine(f"git lfs install {scope} --skip-repo")
        + (CHECKOUT + "- run: grep '^oid sha256:' model.bin\n")
        + (CHECKOUT + "  with: {lfs: true}\n- run: test $(cat model.bin) = weights")
    )


@pytest.mark.needs_tool("git-lfs")
async def test_lfs_files_of_submodules_need_no_system_filters(tmp_path: Path) -> None:
    harness = CheckoutHarness(tmp_path)
    module = tmp_path / "module"
    run_git(tmp_path, "init", "-q", "-b", "main", str(module))
    commit_large_file(module)
    run_git(harness.root, "-c", "protocol.file.allow=always", "submodule", "add", "-q", f"file://{module}", "a module")
    run_git(harness.root, "commit", "-qm", "module")
    await harness.assert_succeeds(
        configure_machine()
        + (CHECKOUT + "  with: {lfs: true, submodules: true}\n- run: test $(cat 'a module/model.bin') = weights")
    )


@pytest.mark.needs_tool("git-lfs")
async def test_an_lfs_server_that_asks_for_a_password_is_not_asked_repeatedly(harness: CheckoutHarness) -> None:
    requests = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            requests.append(self.rfile.read(int(self.headers["Content-Length"])))
            self.send_response(401 if len(requests) < 20 else 404)
            self.send_header("WWW-Authenticate", "Basic")
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            (harness.root / ".lfsconfig").write_text(f"[lfs]\nurl = http://127.0.0.1:{server.server_port}/lfs\n")
            (harness.root / ".gitattributes").write_text("*.bin filter=lfs\n")
            pointer = f"version https://git-lfs.github.com/spec/v1\noid sha256:{'a' * 64}\nsize 5\n"
            (harness.root / "absent.bin").write_text(pointer)
            run_git(harness.root, "add", ".")
            run_git(harness.root, "commit", "-qm", "pointer")
            result = await harness.run(CHECKOUT + "  with: {lfs: true}")
        finally:
            server.shutdown()
    assert (result.status, 1 <= len(requests) < 20) == ("failure", True), harness.runner_harness.log.text


async def test_the_checkout_of_a_private_repository_says_how_to_get_access(harness: CheckoutHarness) -> None:
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(401)
            self.send_header("WWW-Authenticate", "Basic")
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            inputs = f"repository: acme/private, github-server-url: 'http://127.0.0.1:{server.server_port}'"
            result = await harness.run(CHECKOUT + f"  with: {{{inputs}}}")
        finally:
            server.shutdown()
    assert "pass a secret as `token` or `ssh-key`" in harness.runner_harness.log.text, result.reason


@pytest.mark.needs_tool("git-lfs")
async def test_a_step_can_pull_lfs_files_without_system_filters(harness: CheckoutHarness) -> None:
    """A container action, which may lack git-lfs, has the same HOME and sees the repository at another path."""
    commit_large_file(harness.root)
    run_git(harness.root, "push", "-q", "origin", "main")
    script = """
- run: |
    set -x; cd 'a [b]'
    grep '^oid sha256:' model.bin
    git lfs pull
    test "$(cat model.bin)$(git status --porcelain)" = weights
    cp -a . ../elsewhere
    test -z "$(git -C ../elsewhere config --get-regexp ^filter)"
    git lfs install --skip-smudge
    git config filter.lfs.process | grep -e --skip
"""
    await harness.assert_succeeds(configure_machine() + CHECKOUT + "  with: {path: 'a [b]'}" + script)


@pytest.mark.needs_tool("git-lfs")
@pytest.mark.parametrize("scope", ["--system", ""], ids=["system", "job"])
async def test_installed_lfs_filters_are_not_overridden(harness: CheckoutHarness, scope: str) -> None:
    commit_large_file(harness.root)
    steps = configure_machine(f"git lfs install {scope} --skip-repo --skip-smudge") + CHECKOUT
    await harness.assert_succeeds(steps + "- run: git config filter.lfs.process | grep -e --skip")


@pytest.mark.parametrize("by_commit", [False, True])
async def test_another_repository_can_use_sha256(harness: CheckoutHarness, tmp_path: Path, by_commit: bool) -> None:
    run_git(tmp_path, "init", "-q", "-b", "main", "--object-format=sha256", str(tool := tmp_path / "tool"))
    (tool / "name").write_text("tool")
    run_git(tool, "add", ".")
    run_git(tool, "commit", "-qm", "tool")
    ref = run_git(tool, "rev-parse", "HEAD") if by_commit else ""
    steps = configure_machine(f"git config --system url.file://{tool}.insteadOf http://127.0.0.1:1/its/tool")
    steps += CHECKOUT + f"  with: {{repository: its/tool, ref: '{ref}', github-server-url: 'http://127.0.0.1:1'}}\n"
    await harness.assert_succeeds(steps + "- run: test $(cat name) = tool && git fsck")


@pytest.mark.needs_tool("git-lfs")
@pytest.mark.parametrize("is_submodule", [False, True])
async def test_lfs_files_below_the_top_level_get_filters(
    harness: CheckoutHarness, tmp_path: Path, is_submodule: bool
) -> None:
    if is_submodule:
        run_git(tmp_path, "init", "-q", "-b", "main", str(module := tmp_path / "module"))
        commit_large_file(module)
        run_git(harness.root, "-c", "protocol.file.allow=always", "submodule", "add", "-q", f"file://{module}", "data")
        run_git(harness.root, "commit", "-qm", "module")
    else:
        (harness.root / "data").mkdir()
        commit_large_file(harness.root / "data")
    run_git(harness.root, "push", "-q", "origin", "main")
    script = '- run: cd data; grep ^oid model.bin; git lfs pull; test "$(cat model.bin)" = weights'
    await harness.assert_succeeds(configure_machine() + CHECKOUT + "  with: {submodules: true}\n" + script)


def test_an_error_starts_with_the_warning_of_ssh(tmp_path: Path) -> None:
    ssh = r"printf '@@@@\r\n@  WARNING: CHANGED  @\r\n@@@@\r\n' >&2; false"
    with pytest.raises(UserError, match=r"^git ls-remote failed: WARNING: CHANGED\s+fatal"):
        Git(tmp_path).run("ls-remote", "git@localhost:a", env={"GIT_SSH_COMMAND": ssh})
