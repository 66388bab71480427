"""Starts the machine's database servers with empty databases, as they are on GitHub's runners.

The machine's own data may be unreadable, in use or private, so no job's server opens it.
"""

import os
import re
import shutil
import sys
from pathlib import Path
from typing import Final

from coterie.actions.runner.job_helpers.services.processes import (
    SEARCH_PATH,
    STATE_DIR,
    InitScript,
    Launcher,
    create_directory,
    find_account,
)
from coterie.actions.runner.job_helpers.services.units import Unit

_CLUSTERS_DIR: Final = Path("/etc/postgresql")
_POSTGRESQL_DIR: Final = Path("/usr/lib/postgresql")
_REDIS_SETTINGS: Final = Path("/etc/redis/redis.conf")
_PEER_RULE: Final = re.compile(rb"(?m)^local\s+all\s+all\s+peer$")
_LOST_EDIT: Final = (
    "The edit of {} has no effect: jobs cannot read the machine's version, so the file was empty. "
    "Edit it after starting PostgreSQL, and then restart the service."
)
_MYSQL_LOGIN: Final = "ALTER USER root@localhost IDENTIFIED BY 'root';\n"
_MARIADB_LOGIN: Final = (
    "ALTER USER root@localhost IDENTIFIED VIA unix_socket OR mysql_native_password USING PASSWORD('root');\n"
)


def _is_touched_by_job(file: Path) -> bool:
    """Return whether a file is newer than the sandbox, whose /dev is read-only once it is set up."""
    return file.is_file() and file.stat().st_mtime_ns >= os.stat("/dev").st_mtime_ns


def _is_written_by_job(file: Path) -> bool:
    return _is_touched_by_job(file) and file.stat().st_size > 0


class PostgreSql(InitScript):
    """Debian's PostgreSQL, whose init script controls all clusters."""

    def is_active(self) -> bool:
        # The init script would read the machine's PID files until its clusters have been replaced.
        return any(Path("/run/postgresql").glob(".s.PGSQL.*"))

    def start(self) -> None:
        find_account("postgres")
        self._replace_machines_clusters()
        for rules in _CLUSTERS_DIR.glob("*/*/pg_hba.conf"):
            _admit_user(rules, os.environ.get("SUDO_USER") or os.environ.get("USER", "root"))
        super().start()

    def _replace_machines_clusters(self) -> None:
        """Replace the clusters that the job did not create by one new cluster, and keep the job's changes to it."""
        clusters = [path for path in _CLUSTERS_DIR.glob("*/*") if path.is_dir()]
        inherited = [path for path in clusters if not _is_written_by_job(path / "pg_ctl.conf")]
        own = set(clusters) - set(inherited)
        installed = {path.parts[-3] for path in _POSTGRESQL_DIR.glob("*/bin/initdb")}
        versions = installed & {path.parent.name for path in inherited} or (set() if own else installed)
        cluster = _CLUSTERS_DIR / max(versions, key=float, default="none") / "main"
        changes = {file: file.read_bytes() for file in cluster.rglob("*.conf") if _is_written_by_job(file)}
        rules = cluster / "pg_hba.conf"
        if cluster in inherited and _is_touched_by_job(rules) and rules not in changes:
            print(f"::warning::{_LOST_EDIT.format(rules)}", file=sys.stderr)
        for path in inherited:
            shutil.rmtree(path)
        if versions and cluster not in own:
            # On the machine's network, the next free port would leave the job's clients with the machine's server.
            self._create_cluster(cluster, () if own else ("--port", "5432"))
            for file, content in changes.items():
                _restore_settings(file, content)

    def _create_cluster(self, cluster: Path, options: tuple[str, ...]) -> None:
        version, data = cluster.parent.name, str(STATE_DIR / "postgresql")
        Path(f"/var/log/postgresql/postgresql-{version}-main.log").unlink(missing_ok=True)
        self._launcher.run(("pg_createcluster", "--datadir", data, *options, version, "main", "--", "--no-sync"))


def _admit_user(rules: Path, user: str) -> None:
    """Admit the job's user on the job's private socket, where peer authentication would mistake it for root.

    A user name map would make the file invalid once a step replaces `peer` with another method.
    """
    rule, content = os.fsencode(f'local all "{user}" trust\n'), rules.read_bytes()
    if user != "root" and rule not in content:
        rules.write_bytes(_PEER_RULE.sub(lambda match: rule + match[0], content))


def _restore_settings(file: Path, content: bytes) -> None:
    """Write the job's version of a file, followed by the settings that the new cluster depends on."""
    if file.name == "postgresql.conf":
        content += b"\nssl = off\n" + b"".join(re.findall(rb"(?m)^(?:data_directory|ssl) =.*\n", file.read_bytes()))
    elif file.name == "pg_hba.conf":  # the job may have added lines to a file whose content it could not see
        content += b"\n" + file.read_bytes()
    file.write_bytes(content)


class Redis(Unit):
    """Redis with its default settings, unless the job has changed the settings file."""

    def __init__(self, name: str) -> None:
        file = _REDIS_SETTINGS if _is_written_by_job(_REDIS_SETTINGS) else ""
        options = f"--dir {STATE_DIR}/redis --logfile '' --daemonize no --supervised systemd"
        settings = {"Type": "notify", "User": "redis", "RuntimeDirectory": "redis", "PIDFile": "redis/redis-server.pid"}
        settings["ExecStart"] = f"redis-server {file} {options}"
        super().__init__(name, {key: [value] for key, value in settings.items()})

    def start(self) -> None:
        create_directory(STATE_DIR / "redis", "redis")
        super().start()


class MySql(Unit):
    """MySQL or MariaDB, with the password `root` for the user root."""

    def __init__(self, name: str) -> None:
        self._data = STATE_DIR / "mysql"
        self._is_mariadb = shutil.which("mariadbd", path=SEARCH_PATH) is not None
        options = f"--datadir={self._data} --pid-file=/run/mysqld/mysqld.pid --skip-log-error"
        settings = {"Type": "notify", "User": "mysql", "RuntimeDirectory": "mysqld", "PIDFile": "mysqld/mysqld.pid"}
        settings["ExecStart"] = f"{'mariadbd' if self._is_mariadb else 'mysqld'} {options}"
        super().__init__(name, {key: [value] for key, value in settings.items()})

    def start(self) -> None:
        if not self.is_active() and not (self._data / "mysql").exists():
            self._create_database()
        super().start()

    def _create_database(self) -> None:
        create_directory(self._data, "mysql")
        program, option = (
            ("mariadb-install-db", "--skip-test-db") if self._is_mariadb else ("mysqld", "--initialize-insecure")
        )
        Launcher(self.name, "mysql").run((program, "--no-defaults", option, f"--datadir={self._data}"))
        (script := STATE_DIR / "mysql.sql").write_text(_MARIADB_LOGIN if self._is_mariadb else _MYSQL_LOGIN, "ascii")
        self.settings["ExecStart"][0] += f" --init-file={script}"
