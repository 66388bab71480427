"""Tests that the programs that most jobs start import only what they need."""

import subprocess
import sys
from pathlib import Path

import coterie


def test_job_helpers_import_only_the_errors_of_the_core() -> None:
    names = ("files.artifact", "files.cache", "git.checkout")
    modules = ", ".join(f"coterie.actions.runner.job_helpers.{name}" for name in names)
    script = f"import sys, {modules}; print(*(name for name in sys.modules if name.startswith('coterie_protocols.')))"
    result = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert result.stdout.split() == ["coterie_protocols.errors"]


def test_the_fork_server_starts_without_slow_modules() -> None:
    script = """
import sys
sys.path.insert(0, sys.argv[1])
import coterie.sandbox.processes.fork_server
print(*{"enum", "re", "typing"} & set(sys.modules))
import coterie.sandbox.network.network_helper
print(*{"typing"} & set(sys.modules))
"""
    command = [sys.executable, "-I", "-S", "-c", script, str(Path(coterie.__path__[0]).parent)]
    assert subprocess.check_output(command, text=True).split() == []
