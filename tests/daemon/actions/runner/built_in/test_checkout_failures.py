"""Tests which failures of a server make the real git and Git LFS try again."""

import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from coterie.actions.runner.job_helpers.git.git_program import Git
from coterie.actions.runner.job_helpers.git.large_files import check_out_large_files
from coterie_protocols.errors import UserError


@pytest.mark.needs_tool("git-lfs")
@pytest.mark.parametrize(("status", "retries"), [(503, 2), (404, 0)])
def test_only_a_temporary_failure_is_retried(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], status: int, retries: int
) -> None:
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_error(status)

        def do_POST(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"]))
            self.send_error(status)

    monkeypatch.setattr("coterie.actions.runner.job_helpers.git.git_program.RETRY_DELAYS_S", (0, 0))
    (tmp_path / ".gitattributes").write_text("large filter=lfs\n")
    (tmp_path / "large").write_text(f"version https://git-lfs.github.com/spec/v1\noid sha256:{'a' * 64}\nsize 1\n")
    git = Git(tmp_path)
    git.run("init")
    git.run("add", ".")
    git.run("-c", "user.name=a", "-c", "user.email=a@example.org", "commit", "-m", "Add")
    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        git.run("remote", "add", "origin", f"http://127.0.0.1:{server.server_port}/app.git")
        threading.Thread(target=server.serve_forever).start()
        try:
            for download in (lambda: check_out_large_files(git, False, None, False), lambda: git.download("fetch")):
                with pytest.raises(UserError):
                    download()
                assert capsys.readouterr().out.count("Trying again") == retries
        finally:
            server.shutdown()
