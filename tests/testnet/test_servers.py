"""Servers among real daemons."""

from contextlib import ExitStack
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie
from support.real_daemon import START_S_MAX, DaemonProcess, kill_on_exit, run_coterie, until

OFFLINE = {"public_network": False, "local_discovery": False, "port_mapping": False}
DEPLOY = "on: push\njobs: {ship: {runs-on: ubuntu-latest, steps: [{run: 'true'}]}}\n"


def wait_for_voters(daemon: DaemonProcess, *expected: str) -> None:
    def get_names() -> list[str]:
        return sorted(voter["name"] for voter in daemon.client.list_voters()["voters"])

    until(get_names, lambda names: names == sorted(expected), START_S_MAX)


@pytest.mark.usefixtures("short_leases")
@pytest.mark.daemons
@pytest.mark.nightly
def test_all_releases_agree_that_the_servers_vote(tmp_path: Path) -> None:
    def join(name: str, *options: str) -> tuple[DaemonProcess, str]:
        token = office.run_command("invite", *options).stdout.strip()
        joined = run_coterie("join", token, "--name", name, "--data-dir", tmp_path / name, home=tmp_path)
        assert joined.code == 0, joined.stderr
        return start(name), joined.stderr

    def start(name: str) -> DaemonProcess:
        daemon = DaemonProcess(tmp_path / name, settings=OFFLINE)
        stack.enter_context(kill_on_exit(daemon))
        daemon.start().wait_until_ready()
        return daemon

    init_coterie(tmp_path / "office", "team")
    (file := tmp_path / "ship.yml").write_text(DEPLOY)
    with ExitStack() as stack:
        office = start("office")
        assert "coterie voters set office" in office.run_command("peer", "role", "office", "server").stderr
        office.run_command("invite", "--server", "--uses", "2").assert_error(2, "one machine")
        laptop, _ = join("laptop")
        second, message = join("second", "--server")
        assert "becomes a server when an admin's machine is next online" in message
        third, _ = join("third", "--server")
        daemons = office, laptop, second, third
        for daemon in daemons:
            wait_for_voters(daemon, "office", "second", "third")
        until(
            lambda: {daemon.client.status()["digest"] for daemon in daemons}, lambda seen: len(seen) == 1, START_S_MAX
        )
        members = {member["name"]: member for member in office.client.members()["members"]}
        assert members["third"]["roles"] == ["server", "submit", "vouch", "work"]
        assert not any("server" in label for label in members["third"]["labels"])
        assert office.run_command("peer", "list").stdout.count(", server") == 3

        office.kill()
        submitted = laptop.run_command("submit", file, "--care", "at-most-once", "--no-source", "--no-wait")
        assert second.run_command("watch", submitted.stdout.strip(), "--final").code == 0

        third.stop()  # a downgrade needs no backup
        third = start("third")
        wait_for_voters(third, "office", "second", "third")
        third.assert_store_valid()
