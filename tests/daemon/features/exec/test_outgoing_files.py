"""Credentials and excluded files stay on the submitter, whichever option would send them."""

import io
import json
import os
import re
import shlex
import tarfile
from pathlib import Path
from zipfile import ZipFile

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
    pkcs12,
)

from coterie.cli.workflow.trial_runs import find_trial_changes
from coterie.client.map_sources import MapSources
from coterie.features.exec.invocation import OUTPUT_SEED_ARTIFACT, SEED_ARTIFACT
from coterie.features.exec.seed import unpack_seed
from coterie.source.manifest import build_manifest
from coterie.source.tree import pack_for_run
from coterie_protocols.errors import UserError
from support.exec_changes import shell
from support.exec_submission import Submitted
from support.git_repository import WorkTree

MARK = "marked"
KEY = f"-----BEGIN OPENSSH PRIVATE KEY-----\n{MARK}\n-----END OPENSSH PRIVATE KEY-----\n"
DOTENV = (".env", ".env.local", ".env.production", ".envrc", ".flaskenv", "prod.env")
NAMES = (*DOTENV, "id_rsa", ".netrc", ".npmrc", "a.p12")
CREDENTIALS = {
    **dict.fromkeys((*NAMES, "credentials.json", ".aws/credentials", ".docker/config.json"), MARK),
    "pip.conf": f"[global]\nindex-url = https://me:{MARK}@pypi.example.org/simple\n",
    ".condarc": f"channels: [https://conda.example.org/t/{MARK}-token/team]\n",
    "deploy": KEY,
    "server.pem": f"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n{KEY}",
    "account-1234.json": json.dumps({"private_key": KEY}),
}
HARMLESS = {
    **dict.fromkeys((".env.example", ".env.local.sample", "example.env", ".environment", "id_rsa.pub", "a.key"), "A=1"),
    "parse.py": 'HEADER = "-----BEGIN RSA PRIVATE KEY-----\\n"\n',
}


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch) -> WorkTree:
    tree = WorkTree(tmp_path / "project")
    tree.write({"main.py": ""})
    monkeypatch.chdir(tree.directory)
    return tree


@pytest.fixture(params=["clone", "plain"])
def any_project(request, project) -> WorkTree:
    if request.param == "clone":
        shell(project.directory, "git init -q; git add -A; git commit -qm first")
    return project


def plant(directory: str) -> None:
    WorkTree(Path(directory).absolute()).write({**CREDENTIALS, **HARMLESS})


def submit(command: str) -> Submitted:
    return Submitted(shlex.split(command))


def refuse(command: str) -> UserError:
    with pytest.raises(UserError) as raised:
        submit(command)
    return raised.value


def list_sent(directory: str = "") -> set[str]:
    with tarfile.open("../source.tar") as tar:
        return {name.removeprefix(directory) for name in tar.getnames() if name.startswith(directory)}


def list_items(command: str) -> set[str]:
    lines = submit(command).read("command.items", "items.jsonl").splitlines()
    return {json.loads(line)["item"] for line in lines}


def assert_named(messages: str, directory: str) -> None:
    assert sorted(re.findall(rf"^excluded from .*?: {directory}(\S+): ", messages, re.MULTILINE)) == sorted(CREDENTIALS)


@pytest.mark.parametrize("options", ["", "--apply", "--include sub", "--include 'sub/**' --include 'sub/.*'"])
def test_untracked_credentials_stay_behind_and_are_named(any_project, capsys, options: str) -> None:
    plant("sub")
    submit(f"{options} true")
    assert list_sent("sub/") == HARMLESS.keys()
    assert_named(capsys.readouterr().err, "sub/")


def test_binary_private_keys_stay_behind_under_any_name() -> None:
    rsa_key = rsa.generate_private_key(65537, 2048)
    ec_key = ec.generate_private_key(ec.SECP256R1())
    plain = NoEncryption()
    files = {
        "pkcs1": rsa_key.private_bytes(Encoding.DER, PrivateFormat.TraditionalOpenSSL, plain),
        "sec1": ec_key.private_bytes(Encoding.DER, PrivateFormat.TraditionalOpenSSL, plain),
        "pkcs8": ed25519.Ed25519PrivateKey.generate().private_bytes(Encoding.DER, PrivateFormat.PKCS8, plain),
        "encrypted": rsa_key.private_bytes(Encoding.DER, PrivateFormat.PKCS8, BestAvailableEncryption(b"word")),
        "pkcs12": pkcs12.serialize_key_and_certificates(b"a", rsa_key, None, None, plain),
        "public": rsa_key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo),
        "public-pkcs1": rsa_key.public_key().public_bytes(Encoding.DER, PublicFormat.PKCS1),
    }
    for name, content in files.items():
        Path(name).write_bytes(content)
    submit("true")
    assert list_sent() == {"main.py", "public", "public-pkcs1"}


@pytest.mark.parametrize(("directory", "prefix"), [("sub", "sub/"), ("../outside", "")])
def test_credentials_are_no_items(any_project, capsys, directory: str, prefix: str) -> None:
    plant(directory)
    assert list_items(f"--each-file {directory} cat") == {prefix + name for name in HARMLESS}
    assert_named(capsys.readouterr().err, f"{directory}/")
    assert "only files of credentials" in refuse(f"--each-file {directory}/id_rsa cat").message


def test_an_output_starts_without_credentials(any_project, capsys) -> None:
    plant("out")
    with ZipFile(io.BytesIO(submit("--output out true").artifacts[OUTPUT_SEED_ARTIFACT])) as seed:
        contents = list(map(seed.read, seed.infolist()))
    assert contents.count(b"A=1") == len(HARMLESS) - 1
    assert MARK.encode() not in b"".join(contents)
    assert_named(capsys.readouterr().err, "out/")


@pytest.mark.parametrize(("remedy", "seeded"), [(0, ["data"]), (1, ["data", "key"])])
def test_a_state_with_credentials_needs_a_decision(project, tmp_path, remedy: int, seeded: list[str]) -> None:
    project.write({"state/data": "", "state/key": KEY, "state/private/a": ""})
    command = "--state state --exclude private true"
    option = re.findall(r"add (--[^;]*)", refuse(command).hint)[remedy]
    (tmp_path / "seed.zip").write_bytes(submit(f"{option} {command}").artifacts[SEED_ARTIFACT])
    unpack_seed(tmp_path / "seed.zip", tmp_path / "seed")
    assert sorted(os.listdir(tmp_path / "seed")) == seeded


def test_maps_and_workflows_leave_credentials_behind(any_project) -> None:
    plant("sub")
    root = any_project.directory
    assert build_manifest(root).keys() == {"main.py", *(f"sub/{name}" for name in HARMLESS)}
    assert not {f"sub/{name}" for name in CREDENTIALS}.intersection(find_trial_changes(root, ()))
    tar = root.parent / "source.tar"
    for pack in (lambda: MapSources().pack(root, tar)[1], lambda: pack_for_run(root, tar, [], for_others=True)):
        tar.unlink(missing_ok=True)
        assert {line.partition(":")[0] for line in pack()} == {f"sub/{name}" for name in CREDENTIALS}
        assert list_sent("sub/") == HARMLESS.keys()


@pytest.mark.parametrize(("command", "path"), [("cat id_rsa", "id_rsa"), ("ls .aws/", ".aws/credentials")])
def test_only_the_exact_path_sends_credentials(command: str, path: str) -> None:
    plant(".")
    assert f"add --include {path};" in refuse(command).hint
    submit(f"--include {path} {command}")
    assert list_sent() & CREDENTIALS.keys() == {path}
    assert list_items(f"--include {path} --each-file {path} cat") == {path}
    assert "--secret-file .env" in refuse("--include .env true").hint


def test_tracked_credentials_travel_unless_their_edit_is_hidden(project) -> None:
    project.write({".npmrc": "", ".env.test": "", "test.pem": KEY})
    shell(
        project.directory, "git init -q; git add -A; git commit -qm first; git update-index --skip-worktree .env.test"
    )
    project.write({".npmrc": "edited", ".env.test": MARK})
    submit("true")
    assert list_sent() == {"main.py", ".npmrc", "test.pem"}


@pytest.mark.parametrize("staging", ["git add -A", "git add -N .", "git add -A; git checkout -q --orphan new"])
def test_credentials_that_were_staged_but_never_committed_stay_behind(project, staging: str) -> None:
    shell(project.directory, "git init -q; git add -A; git commit -qm first")
    plant("sub")
    shell(project.directory, staging)
    submit("true")
    assert list_sent("sub/") == HARMLESS.keys()
    tar = project.directory.parent / "source.tar"
    tar.unlink()
    skipped = pack_for_run(project.directory, tar, [], for_others=True)
    assert {line.partition(":")[0] for line in skipped} == {f"sub/{name}" for name in CREDENTIALS}
    assert list_sent("sub/") == HARMLESS.keys()


def test_a_link_gives_no_credentials_away(project) -> None:
    plant("../home")
    project.write({"in/page": "", "actual": MARK})
    shell(project.directory, "ln -s ../../home/deploy in/a; ln -s ../../home/.aws in/b; ln -s ../../home/.env in/c")
    shell(project.directory, "git init -q; git add in; git commit -qm first; ln -s actual .env.local")
    assert list_items("--each-file 'in/**' cat") == {"in/page"}
    submit("--include 'in/**' --include in/c true")
    assert list_sent() == {"main.py", "in/page"}


def test_a_link_brings_no_excluded_file_along(project) -> None:
    project.write({"in/page": "", "private/pay": MARK})
    os.symlink(project.directory / "private/pay", "in/link")
    assert list_items("--exclude private --each-file in cat") == {"in/page"}
    submit("--exclude private --include in true")
    assert list_sent() == {"main.py", "in/page"}


def test_ignore_rules_apply_outside_git_and_only_to_the_source_tree(project, capsys) -> None:
    project.write({".gitignore": "*.csv\nempty/\n", "in/a.csv": "", "out/a.csv": "", "sub/.gitignore": "!*.csv"})
    project.write({"sub/b.csv": ""})
    os.mkdir("empty")
    submitted = submit("--output out --exclude a.csv --include out/a.csv true")
    assert list_sent() == {"main.py", ".gitignore", "sub/.gitignore", "sub/b.csv"}
    assert "empty" not in submitted.read_json("coterie.source-attributes", "attributes.json")["entries"]
    assert "warning" not in capsys.readouterr().err
    assert OUTPUT_SEED_ARTIFACT in submit("--output out true").artifacts
    assert list_items("--each-file 'in/*' cat") == {"in/a.csv"}
    assert "--include in/a.csv" in refuse("cat in/a.csv").hint


@pytest.mark.parametrize(
    ("options", "sent"),
    [
        ("--exclude 'data/**/*.key' --exclude 'data/*.csv'", {"old/small.csv"}),
        ("--include data --exclude '*.key'", {"big.csv", "old/small.csv"}),
        ("--exclude data --include data/old --exclude '*.key'", {"old/small.csv"}),
        ("--exclude data --include data/top.key", {"top.key"}),
    ],
)
def test_the_narrower_of_include_and_exclude_wins(project, options: str, sent: set[str]) -> None:
    project.write(dict.fromkeys(("data/top.key", "data/old/deep.key", "data/big.csv", "data/old/small.csv"), ""))
    submit(f"{options} true")
    assert list_sent("data/") == sent


@pytest.mark.parametrize(
    ("directory", "pattern", "item"),
    [("in", "old", "in/a"), ("../in", "old", "a"), ("../in", "../in/old/*", "a"), ("../in", "old/b", "a")],
)
def test_exclusions_filter_items(project, capsys, directory: str, pattern: str, item: str) -> None:
    project.write({f"{directory}/a": "", f"{directory}/old/b": ""})
    assert list_items(f"--each-file {directory} --exclude '{pattern}' cat") == {item}
    assert "warning" not in capsys.readouterr().err
    assert "matches no file" in refuse(f"--each-file {directory}/old/b --exclude b cat").message


def test_the_login_of_an_index_neither_travels_nor_is_dropped_with_its_index(any_project) -> None:
    Path("uv.toml").write_text(f'index-url = "https://me:{MARK}@pypi.example.org"')
    assert "uv.toml has a URL with a login" in refuse("true").message
    Path("uv.toml").write_text('index-url = "https://pypi.example.org/a-long-token/simple"')
    assert "possible token" in refuse("true").message
    submit("--exclude uv.toml true")
    assert "uv.toml" not in list_sent()
    Path("uv.toml").write_text('index-url = "https://pypi.example.org"')
    for login in (f"me:{MARK}", MARK):
        assert "has the login" in refuse(f"--env PIP_INDEX_URL=https://{login}@pypi.example.org true").message
    submit("true")
    assert "uv.toml" in list_sent()


def test_the_refusal_of_a_link_names_the_credentials_behind_it() -> None:
    Path(".env.local").write_text(MARK)
    Path("settings").symlink_to(".env.local")
    assert "leads to .env.local" in refuse("cat settings").message
