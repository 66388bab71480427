"""The daemon uses a replica only through its public interface, never through its component state machines."""

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

import coterie

DAEMON = Path(coterie.__path__[0])
QUERIES = {"runs", "members", "coterie", "capacity", "finality", "local", "log", "transitions"}
INTERFACE = QUERIES | {"me", "settings", "persistence", "load", "start", "handle", "deadline", "announce_shutdown"}
COMPONENTS = {"State", "Authority", "Clock", "Scheduler", "Candidates", "Claimer", "Presence", "EventLog"}
IMPORT_EXEMPTIONS = {
    "app/snapshot_file.py",  # pickles references to the clock and the state by type
    "cluster/store_verification.py",  # builds a second clock and state from the store
    "p2p/local_tasks.py",  # derives a state from its own ledger, without a replica
}


def is_replica(node: ast.AST) -> bool:
    name = node.id if isinstance(node, ast.Name) else node.attr if isinstance(node, ast.Attribute) else ""
    return name in ("replica", "_replica")


def find_violations(source: str, *, may_import: bool = False) -> Iterator[str]:
    """Replicas are recognized by name, so giving one another name is a violation too."""
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Attribute(value, attr) if is_replica(value) and attr not in INTERFACE:
                yield f"{node.lineno}: uses replica.{attr}"
            case ast.Attribute(ast.Attribute(value, part), attr) if is_replica(value) and attr.startswith("_"):
                yield f"{node.lineno}: uses replica.{part}.{attr}"
            case ast.Assign([target], value) if is_replica(value) and not is_replica(target):
                yield f"{node.lineno}: renames a replica"
            case ast.arg(name, ast.Name("Replica")) | ast.AnnAssign(ast.Name(name), ast.Name("Replica")):
                if name not in ("replica", "_replica"):
                    yield f"{node.lineno}: renames a replica"
            case ast.ImportFrom(str(module), names) if module.startswith("coterie_protocols") and not may_import:
                yield from (f"{node.lineno}: imports {alias.name}" for alias in names if alias.name in COMPONENTS)


@pytest.mark.slow
def test_daemon_uses_only_the_replica_interface() -> None:
    sources = {path.relative_to(DAEMON).as_posix(): path.read_text() for path in DAEMON.rglob("*.py")}
    violations = [
        f"{name}:{violation}"
        for name, source in sources.items()
        for violation in find_violations(source, may_import=name in IMPORT_EXEMPTIONS)
    ]
    assert not violations, "add a query to coterie_protocols.replica.queries instead"


@pytest.mark.parametrize(
    "source",
    [
        "self.peer.replica.scheduler.held",
        "self._replica.state",
        "replica.runs._state",
        "core = peer.replica",
        "def show(core: Replica): ...",
        "from coterie_protocols.scheduling.state import State",
    ],
)
def test_violation_is_detected(source: str) -> None:
    assert list(find_violations(source))
