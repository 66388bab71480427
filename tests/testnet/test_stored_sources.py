"""A command uploads its source tree only if the daemon has no intact copy of exactly that tree."""

import os
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie
from coterie.client.calls.client import Client
from coterie.client.calls.connection import RequestRejected
from coterie.features.exec.send.tree import LocalTree
from support.daemon_with_history import OFFLINE_SETTINGS
from support.git_repository import WorkTree
from support.real_daemon import DaemonProcess, kill_on_exit
from support.runner_harness import make_single_job_workflow

pytestmark = pytest.mark.daemons

REQUEST = {"file": "a.yml", "event": "push", "text": make_single_job_workflow("- run: 'true'")}


@pytest.fixture(scope="module")
def daemon(tmp_path_factory):
    daemon = DaemonProcess(tmp_path_factory.mktemp("sources") / "one", settings={**OFFLINE_SETTINGS, "slots": 0})
    init_coterie(daemon.data_dir, "team")
    with kill_on_exit(daemon):
        daemon.start().wait_until_ready()
        yield daemon


@pytest.fixture(autouse=True)
def clone(tmp_path, monkeypatch) -> None:
    tree = WorkTree.create(tmp_path / "clone")
    tree.commit({"file": "first", "large": os.urandom(300_000).hex()})
    tree.write({"untracked": "text"})
    monkeypatch.chdir(tree.directory)


def send(client: Client) -> dict[str, str]:
    LocalTree([]).pack_source(Path("../source.tar"), (), ())
    return client.send_source(Path("../source.tar"))


def submit(client: Client) -> dict[str, str]:
    fields = send(client)
    client.submit({**REQUEST, **fields})
    return fields


def edit_unnoticeably() -> None:
    status = os.stat("file")
    Path("file").write_text("FIRST")
    os.utime("file", ns=(status.st_atime_ns, status.st_mtime_ns))


CHANGES = {
    "edited": edit_unnoticeably,
    "added": lambda: Path("new").touch(),
    "removed": lambda: os.remove("file"),
    "renamed": lambda: os.rename("file", "filf"),
    "mode": lambda: os.chmod("file", 0o600),
    "ignored": lambda: Path(".git/info/exclude").write_text("untracked\n"),
}


@pytest.mark.parametrize("change", CHANGES)
def test_only_an_unchanged_tree_is_not_uploaded(daemon, change: str) -> None:
    assert list(submit(daemon.client)) == ["source"]
    assert list(submit(daemon.client)) == ["stored_source"]
    CHANGES[change]()
    assert list(submit(daemon.client)) == ["source"]


@pytest.mark.parametrize("lose", [Path.unlink, lambda path: path.write_text("damaged")])
def test_a_lost_tree_is_uploaded_again(daemon, lose) -> None:
    submit(daemon.client)
    [blob] = daemon.data_dir.glob(f"blobs/*/{send(daemon.client)['stored_source']}")
    lose(blob)
    assert list(submit(daemon.client)) == ["source"]
    assert blob.read_bytes() == Path("../source.tar").read_bytes()


def test_a_submission_needs_exactly_one_tree_that_is_present(daemon) -> None:
    client = daemon.client
    submit(client)
    fields = send(client)
    with pytest.raises(RequestRejected, match="two source trees"):
        client.submit({**REQUEST, **fields, "source": client.upload(Path("../source.tar"))})
    next(daemon.data_dir.glob(f"blobs/*/{fields['stored_source']}")).unlink()
    with pytest.raises(RequestRejected, match="is not on this machine"):
        client.submit({**REQUEST, **fields})
