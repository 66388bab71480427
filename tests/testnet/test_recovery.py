"""Each recovery in docs/operation/troubleshooting.md, done by running only the commands that Coterie prints."""

import json
import os
import random
import shutil
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from coterie.app import init_and_join
from coterie.app.data_directory import IDENTITY_FILE, MEMBERSHIP_FILE, STORE_FILE
from coterie.node.store.blobs.blob_store import BlobStore
from coterie.node.store.sqlite import SqliteStore
from coterie.system.wall_clock import unix_ms
from support.hint_follower import Output, Shell
from support.real_daemon import START_S_MAX, until
from support.small_disk import fill_disk, tmpfs

pytestmark = pytest.mark.daemons

WORKFLOW = "on: push\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: 'true'}]}}"
MIB = 1024**2
OpenShell = Callable[[str], Shell]


@pytest.fixture(scope="module")
def saved(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The data of a founder and a laptop that have met, with the founder's recovery key and backup."""
    directory = tmp_path_factory.mktemp("pair")
    founder, laptop = Shell(directory / "founder"), Shell(directory / "laptop")
    try:
        (directory / "key").write_text(json.loads(founder.follow("coterie init --json").text)["recovery_key"])
        founder.start()
        laptop.follow("coterie join TOKEN", TOKEN=invite(founder))
        laptop.start()
        for shell in (founder, laptop):
            until(shell.client.list_voters, lambda document: len(document["voters"]) == 2, START_S_MAX)
        founder.follow("coterie backup FILE", FILE=directory / "backup.tar.gz")
        for shell in (laptop, founder):
            shell.follow("coterie down")
    finally:
        founder.kill_daemons()
        laptop.kill_daemons()
    return directory


@pytest.fixture
def open_shell(saved: Path, tmp_path: Path) -> Iterator[OpenShell]:
    """Open a shell on a copy of the founder or the laptop, or on a new machine."""
    shells: list[Shell] = []

    def open_(name: str) -> Shell:
        shells.append(shell := Shell(tmp_path / name))
        if (saved / name).exists() and not shell.data_dir.exists():
            shutil.copytree(saved / name / "data", shell.data_dir)
        return shell

    yield open_
    for shell in shells:
        shell.kill_daemons()


def invite(admin: Shell, command: str = "coterie invite") -> str:
    return json.loads(admin.follow(f"{command} --json").text)["token"]


def assert_recovered(admin: Shell) -> None:
    """Assert that the machine is an admin, and that a run becomes final."""
    until(admin.client.status, lambda status: "admin" in status["roles"] and not status["missing_voters"], START_S_MAX)
    assert invite(admin)
    run = admin.client.submit({"file": "ci.yml", "text": WORKFLOW, "event": "push"})["run"]
    assert (
        until(lambda: admin.client.run(run), lambda run: run["finality"] == "final", START_S_MAX)["status"] == "success"
    )


# -- the founder of two machines is lost --


def ask_for_help(laptop: Shell) -> Output:
    laptop.start()
    return laptop.follow(laptop.follow("coterie status").find("coterie recovery"))


def test_every_refusal_leads_to_the_recovery_key_which_works_on_a_new_machine(
    saved: Path, open_shell: OpenShell
) -> None:
    laptop, desk, key = open_shell("laptop"), open_shell("desk"), (saved / "key").read_text()
    guide = ask_for_help(laptop)
    founder = laptop.client.list_voters()["voters"][0]["peer"]
    for attempt in (
        "coterie voters list",
        "coterie voters set laptop --force",
        f"coterie peer remove {founder}",
        f"coterie peer replace {founder} --yes",
        "coterie invite",
        "coterie recovery new",
        "coterie peer renew",
        f"coterie join {key}",
    ):
        output = laptop.run(attempt)
        assert "recovery key" in output.text, attempt
        assert output.find("coterie recovery status")
    assert laptop.run("coterie leave").find("coterie recovery status")
    procedure = guide.get_procedure("With a recovery KEY, on a machine")
    desk.follow(procedure, KEY=key)
    assert_recovered(desk)

    spare = open_shell("spare")
    spare.follow(procedure[0])
    refusal = spare.run(f"coterie join -d {key}")
    assert "did not admit this machine" in refusal.text
    assert refusal.find("coterie recovery status")


def test_recovery_key_promotes_the_only_remaining_machine(saved: Path, open_shell: OpenShell) -> None:
    laptop = open_shell("laptop")
    procedure = ask_for_help(laptop).get_procedure("With a recovery KEY and no other machine")
    open_shell("laptop").follow(procedure, KEY=(saved / "key").read_text())
    assert_recovered(laptop)
    assert laptop.client.status()["members"] == 1


def rejoin_after_removal(removed: Shell, admin: Shell) -> None:
    """Follow the hints of a machine whose daemon has verified its removal."""
    notice = until(lambda: removed.run("coterie status"), lambda output: output.code == 4, START_S_MAX)
    joined = removed.follow([notice.find("coterie down"), notice.find("coterie join")], TOKEN=invite(admin))
    removed.follow(joined.find("coterie up"))
    admin.wait_for_connections(1)


def test_founder_that_was_removed_with_the_recovery_key_rejoins_when_it_is_found(
    saved: Path, open_shell: OpenShell
) -> None:
    laptop, founder = open_shell("laptop"), open_shell("founder")
    procedure = ask_for_help(laptop).get_procedure("With a recovery KEY and no other machine")
    open_shell("laptop").follow(procedure, KEY=(saved / "key").read_text())
    assert_recovered(laptop)
    founder.env["COTERIE_BOOTSTRAP"] = ",".join(laptop.client.status()["addresses"])
    founder.start()
    rejoin_after_removal(founder, laptop)


def test_founder_that_cannot_verify_its_removal_by_a_promoted_member_rejoins(
    saved: Path, open_shell: OpenShell
) -> None:
    laptop, founder = open_shell("laptop"), open_shell("founder")
    procedure = ask_for_help(laptop).get_procedure("With a recovery KEY and no other machine")
    (removal,) = (line for line in procedure if line.startswith("coterie peer remove"))
    open_shell("laptop").follow([line for line in procedure if line != removal], KEY=(saved / "key").read_text())
    until(laptop.client.status, lambda status: "admin" in status["roles"], START_S_MAX)
    laptop.follow(removal)
    founder.env["COTERIE_BOOTSTRAP"] = ",".join(laptop.client.status()["addresses"])
    founder.start()
    status = until(lambda: founder.follow("coterie status"), lambda output: "removed this" in output.text, START_S_MAX)
    assert founder.run("coterie doctor").find("coterie recovery") == status.find("coterie recovery")
    token = invite(laptop)
    guide = founder.follow(founder.run(f"coterie join {token}").find("coterie recovery"))
    assert "--force" not in guide.text
    founder.follow(guide.get_procedure("To rejoin"), TOKEN=token)
    founder.wait_for_connections(1)


def test_backup_replaces_the_lost_founder(saved: Path, open_shell: OpenShell) -> None:
    desk = open_shell("desk")
    desk.follow(ask_for_help(open_shell("laptop")).get_procedure("With a backup"), FILE=saved / "backup.tar.gz")
    assert_recovered(desk)


def test_without_key_or_backup_the_remaining_machine_starts_over(open_shell: OpenShell) -> None:
    laptop = open_shell("laptop")
    laptop.follow(ask_for_help(laptop).get_procedure("With neither"))
    assert_recovered(laptop)
    assert len(list(laptop.data_dir.glob(f"former-*/{STORE_FILE}"))) == 1


# -- the founder remains --


@pytest.fixture
def founder(open_shell: OpenShell) -> Shell:
    shell = open_shell("founder")
    shell.start()
    return shell


def test_lost_voter_is_replaced_and_removed_and_rejoins_when_it_is_found(founder: Shell, open_shell: OpenShell) -> None:
    laptop = open_shell("laptop")
    laptop.start()
    founder.wait_for_connections(1)
    founder.follow("coterie voters set laptop")
    laptop.follow("coterie down")
    status = until(lambda: founder.follow("coterie status"), lambda output: "no quorum" in output.text, START_S_MAX)
    founder.client.submit({"file": "ci.yml", "text": WORKFLOW, "event": "push"})
    assert founder.follow("coterie explain last").find("coterie recovery") == status.find("coterie recovery")
    guide = founder.follow(status.find("coterie recovery"))
    founder.follow(guide.get_procedure("To regain a quorum"))
    assert_recovered(founder)
    founder.follow(guide.get_procedure("To remove"))

    laptop.start()
    rejoin_after_removal(laptop, founder)


def test_corrupt_database_is_refilled_by_the_other_member(founder: Shell, open_shell: OpenShell) -> None:
    laptop = open_shell("laptop")
    (laptop.data_dir / STORE_FILE).write_bytes(b"not a database" * 1000)
    error = laptop.run(laptop.run("coterie status").find("coterie up"))
    laptop.follow([error.find("mkdir"), error.find("coterie up")])
    until(lambda: len({shell.client.clock()["digest"] for shell in (founder, laptop)}), lambda n: n == 1, START_S_MAX)


def test_quorum_returns_after_one_of_three_voters_lost_its_database_and_another_was_removed(
    founder: Shell, open_shell: OpenShell
) -> None:
    laptop, desk = open_shell("laptop"), open_shell("desk")
    laptop.start()
    desk.follow("coterie join TOKEN", TOKEN=invite(founder))
    desk.start()
    for shell in (founder, laptop):
        until(shell.client.list_voters, lambda document: len(document["voters"]) == 3, START_S_MAX)
    desk.follow("coterie down")
    laptop.follow("coterie down")
    for file in laptop.data_dir.glob(f"{STORE_FILE}*"):
        file.unlink()
    laptop.env["COTERIE_BOOTSTRAP"] = ",".join(founder.client.status()["addresses"])
    laptop.start()
    until(laptop.client.list_voters, lambda document: len(document["voters"]) == 3, START_S_MAX)
    guide = until(lambda: founder.follow("coterie recovery status"), lambda o: "offline: desk\n" in o.text, START_S_MAX)
    assert "--force" in guide.text
    founder.follow(guide.get_procedure("To remove"))
    status = until(lambda: founder.follow("coterie status"), lambda output: "no quorum" in output.text, START_S_MAX)
    founder.follow(founder.follow(status.find("coterie recovery")).get_procedure("To regain a quorum"))
    assert_recovered(founder)


@pytest.mark.parametrize("name", ["engine.db", "blobs/packed.db", "blobs/attachments.db"])
def test_other_corrupt_databases_are_moved_aside(open_shell: OpenShell, name: str) -> None:
    founder = open_shell("founder")
    (founder.data_dir / name).write_bytes(b"not a database" * 1000)
    error = founder.run("coterie up")
    assert "resend the events" not in error.text
    founder.follow(error.find("mkdir"))
    founder.start()
    assert_recovered(founder)
    founder.follow("coterie disk")


@pytest.mark.parametrize(
    ("name", "content", "command"),
    [
        (MEMBERSHIP_FILE, b"x", "coterie init"),
        (MEMBERSHIP_FILE, None, "coterie restore"),
        (IDENTITY_FILE, b"x", "coterie restore"),
        (IDENTITY_FILE, None, "coterie init"),
    ],
)
def test_only_admin_that_lost_its_identity_starts_again(saved, open_shell, name, content, command) -> None:
    founder = open_shell("founder")
    path = founder.data_dir / name
    path.write_bytes(content) if content else path.unlink()
    error = founder.run("coterie up")
    assert str(path) in error.text
    assert founder.run("coterie doctor").find(command) == error.find(command)
    founder.follow(error.find(command), FILE=saved / "backup.tar.gz")
    founder.start()
    assert invite(founder)


def test_founder_with_a_corrupt_database_decides_nothing_alone_until_it_is_forced(open_shell: OpenShell) -> None:
    founder = open_shell("founder")
    (founder.data_dir / STORE_FILE).write_bytes(b"not a database" * 1000)
    error = founder.run("coterie up")
    founder.follow([error.find("mkdir"), error.find("coterie up")])
    status = founder.follow("coterie status")
    assert "lost its history" in status.text
    assert error.find("coterie recovery") == status.find("coterie recovery")
    guide = founder.follow(status.find("coterie recovery"))
    assert "environment rules" in guide.text
    founder.follow(guide.get_procedure("To regain a quorum"))
    assert_recovered(founder)


def test_machine_with_a_corrupt_membership_record_joins_again(founder: Shell, open_shell: OpenShell) -> None:
    laptop = open_shell("laptop")
    (laptop.data_dir / MEMBERSHIP_FILE).write_bytes(b"damaged")
    joined = laptop.follow(laptop.run("coterie up").find("coterie join"), TOKEN=invite(founder))
    laptop.follow(joined.find("coterie up"))
    founder.wait_for_connections(1)


def test_cloned_machine_gets_its_own_key(saved: Path, founder: Shell, open_shell: OpenShell) -> None:
    laptop, clone = open_shell("laptop"), open_shell("clone")
    shutil.copytree(saved / "laptop" / "data", clone.data_dir)
    laptop.start()
    clone.start()
    warning = until(lambda: clone.run("coterie status"), lambda output: "peer renew" in output.text, START_S_MAX)
    clone.follow(warning.find("coterie down"))
    refusal = clone.run(warning.find("coterie peer renew"))
    token = invite(founder, refusal.find("coterie invite"))
    clone.follow(clone.follow(refusal.find("coterie peer renew"), TOKEN=token).find("coterie up"))
    founder.wait_for_connections(2)
    until(laptop.client.status, lambda status: not status.get("twin"), START_S_MAX)


@pytest.mark.parametrize("is_accepted", [False, True], ids=["before join", "before admission"])
def test_expired_invitation_is_replaced(
    founder: Shell, open_shell: OpenShell, monkeypatch: pytest.MonkeyPatch, is_accepted: bool
) -> None:
    desk, expired = open_shell("desk"), founder.client.invite({"roles": ["work"], "uses": 1, "valid_s": 0.001})["token"]
    expires_ms = init_and_join.read_token(expired).certificate.expires_ms  # rounded up to a second
    until(unix_ms, lambda now_ms: now_ms > expires_ms, START_S_MAX)
    if is_accepted:
        monkeypatch.setattr(init_and_join, "unix_ms", lambda: 1)
        init_and_join.join(desk.data_dir, expired, "desk", (), 1)
    error = desk.run("coterie up" if is_accepted else f"coterie join {expired}")
    assert "expired" in error.text
    joined = desk.follow(error.find("coterie join"), TOKEN=invite(founder, error.find("coterie invite")))
    desk.follow(joined.find("coterie up"))
    founder.wait_for_connections(1)


def test_downgraded_machine_is_restored_from_a_backup(saved: Path, open_shell: OpenShell) -> None:
    founder = open_shell("founder")
    with closing(sqlite3.connect(founder.data_dir / STORE_FILE)) as database:
        database.execute("PRAGMA user_version = 9999")
    restored = founder.follow(founder.run("coterie up").find("coterie restore"), FILE=saved / "backup.tar.gz")
    assert restored.find("coterie up")
    founder.start()
    assert founder.client.status()["members"] == 2


# -- the disk is full --


def store_old_blobs(data_dir: Path, count: int) -> list[str]:
    """Store idle blobs of 3 MiB each that exist only in compressed form, which needs space to be deleted."""
    with closing(BlobStore(data_dir / "blobs", 64 * MIB)) as blobs:
        cids = [blobs.put(random.Random(seed).randbytes(3 * MIB).hex().encode()) for seed in range(count)]
        for cid in cids:
            os.utime(blobs.get_path(cid), (1e9, 1e9))
        for blob in blobs.list_blobs():
            if blob.cid in cids:
                assert blobs.compress(blob)
        blobs.pin(cids[:1])
    return cids


def test_full_disk_is_freed_without_a_daemon(tmp_path: Path) -> None:
    machine = Shell(tmp_path / "machine")
    with tmpfs(machine.data_dir, "size=48m,mode=700"):
        try:
            machine.follow("coterie init")
            machine.start()
            until((machine.data_dir / "blobs" / "reserve").exists, bool, START_S_MAX)
            run = machine.client.submit(
                {"file": "ci.yml", "text": WORKFLOW.replace("ubuntu-latest", "gpu"), "event": "push"}
            )["run"]
            machine.follow("coterie down")
            pinned, *old = store_old_blobs(machine.data_dir, 4)
            (machine.data_dir / "work" / "job").mkdir()
            (machine.data_dir / "work" / "job" / "file").write_text("left by a killed daemon")
            fill_disk(machine.data_dir / "filler")

            # The hints must also work for a daemon that is not in the default location.
            machine.env["COTERIE_DATA_DIR"] = str(tmp_path / "elsewhere")
            errors = [machine.run(f"coterie up {option} --data-dir {machine.data_dir}") for option in ("", "-d")]
            assert [error.code for error in errors] == [74, 74], errors
            assert errors[0].find("coterie disk free") == errors[1].find("coterie disk free")
            freed = machine.follow(errors[0].find("coterie disk free"))
            assert shutil.disk_usage(machine.data_dir).free > 9 * MIB, freed.text
            assert not any((machine.data_dir / "work").iterdir())
            with closing(BlobStore(machine.data_dir / "blobs", MIB)) as blobs:
                assert [blobs.has(cid) for cid in (pinned, *old)] == [True, False, False, False]
            assert "uploaded blobs" in machine.follow(f"coterie disk --data-dir {machine.data_dir}").text

            machine.follow(freed.find("coterie up"))
            assert machine.client.run(run)["status"] == "queued"
            machine.follow("coterie store verify")
            assert "another daemon is using" in machine.run(errors[0].find("coterie disk free")).text
        finally:
            machine.kill_daemons()


def test_full_disk_without_anything_to_delete_does_not_suggest_the_same_command_again(tmp_path: Path) -> None:
    machine = Shell(tmp_path / "machine")
    with tmpfs(machine.data_dir, "size=4m,mode=700"):
        machine.follow("coterie init")
        SqliteStore(machine.data_dir / STORE_FILE).close()
        fill_disk(machine.data_dir / "filler")
        assert "--data-dir" not in machine.run("coterie doctor").text  # an empty directory would be another machine
        error = machine.run(machine.run("coterie up").find("coterie disk free"))
        assert (error.code, error.commands) == (74, ["coterie config set data_dir PATH"]), error.text
