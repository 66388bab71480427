"""Tests for `coterie workflow artifacts` and `coterie workflow download`."""

import io
import json
import stat
import zipfile
from collections.abc import Generator
from pathlib import Path

import pytest

from support.cli_runner import Cli, open_cli
from support.fake_daemon import RUN, FakeDaemon, serve_fake_daemon


def make_zip(**files: str) -> bytes:
    data = io.BytesIO()
    with zipfile.ZipFile(data, "w") as archive:
        for name, text in files.items():
            archive.writestr(name.replace("_", "/"), text)
    return data.getvalue()


@pytest.fixture
def daemon() -> FakeDaemon:
    daemon = FakeDaemon()
    daemon.artifact_contents = {"built": make_zip(a="1", sub_b="2"), "docs": make_zip(index="3")}
    return daemon


@pytest.fixture
def cli(
    daemon: FakeDaemon, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> Generator[Cli]:
    with open_cli(serve_fake_daemon(daemon, tmp_path), capsys, monkeypatch) as call:
        monkeypatch.chdir(tmp_path)
        yield call


def test_lists_artifacts(cli: Cli, daemon: FakeDaemon) -> None:
    table = cli("workflow", "artifacts", RUN[:6])
    assert table.code == 0
    assert [line.split()[0] for line in table.out.splitlines()[1:]] == ["built", "docs"]
    document = json.loads(cli("workflow", "artifacts", RUN, "--json").out)
    assert document["schema"] == "coterie.artifacts/1"
    assert document["artifacts"][0]["size_bytes"] == len(daemon.artifact_contents["built"])


def test_downloads_one_or_all_artifacts(cli: Cli, tmp_path: Path) -> None:
    assert cli("workflow", "download", RUN, "built", "-o", "out").code == 0
    assert (tmp_path / "out" / "sub" / "b").read_text() == "2"
    assert sorted(path.name for path in (tmp_path / "out").iterdir()) == ["a", "sub"]
    everything = cli("workflow", "download", RUN, "--json")
    assert json.loads(everything.out)["files"] == {"built": 2, "docs": 1}
    assert (tmp_path / "docs" / "index").read_text() == "3"


def test_reports_a_missing_artifact(cli: Cli, daemon: FakeDaemon, tmp_path: Path) -> None:
    missing = cli("workflow", "download", RUN, "nothing")
    assert missing.code != 0
    assert "no artifact 'nothing'" in missing.err
    daemon.artifact_contents = {}
    assert "the run has no artifacts" in cli("workflow", "download", RUN).err
    assert cli("workflow", "artifacts", RUN).code == 0


def test_rejects_a_path_outside_the_target_directory(cli: Cli, daemon: FakeDaemon, tmp_path: Path) -> None:
    daemon.artifact_contents = {"evil": make_zip(**{".._.._x": "1"})}
    result = cli("workflow", "download", RUN, "evil", "-o", "deep/er")
    assert result.code != 0
    assert "escapes the directory" in result.err
    assert not (tmp_path / "x").exists()


@pytest.mark.parametrize("name", ["../outside", "..", "/tmp/outside", "a\0b", "", "x" * 256])
def test_invalid_artifact_name_aborts_before_any_download(
    cli: Cli, daemon: FakeDaemon, tmp_path: Path, name: str
) -> None:
    daemon.artifact_contents = {"built": make_zip(a="1"), name: make_zip(a="2")}
    result = cli("workflow", "download", RUN, "-o", "deep/er")
    assert result.code != 0
    assert f"The artifact name is not valid: {'a value of about 258' if len(name) > 255 else repr(name)}" in result.err
    assert not (tmp_path / "deep").exists()


def test_does_not_follow_symlinks_out_of_the_target_directory(cli: Cli, daemon: FakeDaemon, tmp_path: Path) -> None:
    daemon.artifact_contents = {"built": make_zip(first="1", sub_x="2")}
    (tmp_path / "out").mkdir()
    (tmp_path / "elsewhere").mkdir()
    (tmp_path / "out" / "sub").symlink_to(tmp_path / "elsewhere")
    result = cli("workflow", "download", RUN, "built", "-o", "out")
    assert result.code != 0
    assert "'sub/x' escapes the directory through a symlink" in result.err
    (tmp_path / "built").symlink_to(tmp_path / "elsewhere")
    assert "built is a symlink" in cli("workflow", "download", RUN).err
    assert list((tmp_path / "elsewhere").iterdir()) == []
    assert not (tmp_path / "out" / "first").exists()


def test_a_link_in_an_artifact_becomes_a_file(cli: Cli, daemon: FakeDaemon, tmp_path: Path) -> None:
    data = io.BytesIO()
    with zipfile.ZipFile(data, "w") as archive:
        link = zipfile.ZipInfo("link")
        link.external_attr = (stat.S_IFLNK | 0o777) << 16
        archive.writestr(link, str(tmp_path))
        archive.writestr("link/x", "1")
    daemon.artifact_contents = {"built": data.getvalue()}
    result = cli("workflow", "download", RUN, "built", "-o", "out")
    assert "one of its parents is a file" in result.err
    assert (tmp_path / "out" / "link").read_text() == str(tmp_path)
    assert not (tmp_path / "x").exists()
