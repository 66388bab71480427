"""coterie workflow artifacts, coterie workflow download."""

import io
import json
import stat
import zipfile
from collections.abc import Generator
from pathlib import Path

import pytest

from support.cli_runner import Cli, open_cli
from support.fake_daemon import RUN, FakeDaemon, serve_fake_daemon


def zipped(**files: str) -> bytes:
    data = io.BytesIO()
    with zipfile.ZipFile(data, "w") as archive:
        for name, text in files.items():
            archive.writestr(name.replace("_", "/"), text)
    return data.getvalue()


@pytest.fixture
def double() -> FakeDaemon:
    double = FakeDaemon()
    double.artifact_contents = {"built": zipped(a="1", sub_b="2"), "docs": zipped(index="3")}
    return double


@pytest.fixture
def cli(
    double: FakeDaemon, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> Generator[Cli]:
    with open_cli(serve_fake_daemon(double, tmp_path), capsys, monkeypatch) as call:
        monkeypatch.chdir(tmp_path)
        yield call


def test_the_list(cli: Cli, double: FakeDaemon) -> None:
    table = cli("workflow", "artifacts", RUN[:6])
    assert table.code == 0
    assert [line.split()[0] for line in table.out.splitlines()[1:]] == ["built", "docs"]
    document = json.loads(cli("workflow", "artifacts", RUN, "--json").out)
    assert document["schema"] == "coterie.artifacts/1"
    assert document["artifacts"][0]["size_bytes"] == len(double.artifact_contents["built"])


def test_one_into_a_folder_and_all_into_theirs(cli: Cli, tmp_path: Path) -> None:
    assert cli("workflow", "download", RUN, "built", "-o", "out").code == 0
    assert (tmp_path / "out" / "sub" / "b").read_text() == "2"
    assert sorted(path.name for path in (tmp_path / "out").iterdir()) == ["a", "sub"]
    everything = cli("workflow", "download", RUN, "--json")
    assert json.loads(everything.out)["files"] == {"built": 2, "docs": 1}
    assert (tmp_path / "docs" / "index").read_text() == "3"


def test_what_is_not_there(cli: Cli, double: FakeDaemon, tmp_path: Path) -> None:
    missing = cli("workflow", "download", RUN, "nothing")
    assert missing.code != 0
    assert "no artifact 'nothing'" in missing.err
    double.artifact_contents = {}
    assert "the run has no artifacts" in cli("workflow", "download", RUN).err
    assert cli("workflow", "artifacts", RUN).code == 0


def test_an_artifact_that_wants_out_of_its_folder(cli: Cli, double: FakeDaemon, tmp_path: Path) -> None:
    double.artifact_contents = {"evil": zipped(**{".._.._x": "1"})}
    result = cli("workflow", "download", RUN, "evil", "-o", "deep/er")
    assert result.code != 0
    assert "leaves the folder" in result.err
    assert not (tmp_path / "x").exists()


@pytest.mark.parametrize("name", ["../outside", "..", "/tmp/outside", "a\0b", "", "x" * 256])
def test_a_name_that_is_no_folder_of_its_own_stops_the_download_before_it_begins(
    cli: Cli, double: FakeDaemon, tmp_path: Path, name: str
) -> None:
    double.artifact_contents = {"built": zipped(a="1"), name: zipped(a="2")}
    result = cli("workflow", "download", RUN, "-o", "deep/er")
    assert result.code != 0
    assert f"The artifact name is not valid: {name[:80]!r}"[:100] in result.err
    assert not (tmp_path / "deep").exists()


def test_files_go_through_no_link_out_of_their_folder(cli: Cli, double: FakeDaemon, tmp_path: Path) -> None:
    double.artifact_contents = {"built": zipped(first="1", sub_x="2")}
    (tmp_path / "out").mkdir()
    (tmp_path / "elsewhere").mkdir()
    (tmp_path / "out" / "sub").symlink_to(tmp_path / "elsewhere")
    result = cli("workflow", "download", RUN, "built", "-o", "out")
    assert result.code != 0
    assert "'sub/x' leaves the folder by a link" in result.err
    (tmp_path / "built").symlink_to(tmp_path / "elsewhere")
    assert "built is a link" in cli("workflow", "download", RUN).err
    assert list((tmp_path / "elsewhere").iterdir()) == []
    assert not (tmp_path / "out" / "first").exists()


def test_a_link_in_an_artifact_becomes_a_file(cli: Cli, double: FakeDaemon, tmp_path: Path) -> None:
    data = io.BytesIO()
    with zipfile.ZipFile(data, "w") as archive:
        link = zipfile.ZipInfo("link")
        link.external_attr = (stat.S_IFLNK | 0o777) << 16
        archive.writestr(link, str(tmp_path))
        archive.writestr("link/x", "1")
    double.artifact_contents = {"built": data.getvalue()}
    result = cli("workflow", "download", RUN, "built", "-o", "out")
    assert "a file stands where a folder must be" in result.err
    assert (tmp_path / "out" / "link").read_text() == str(tmp_path)
    assert not (tmp_path / "x").exists()
