"""Tests that the programs behind the most common built-in actions start without importing the core."""

import subprocess
import sys


def test_job_helpers_import_only_the_errors_of_the_core() -> None:
    modules = ", ".join(f"coterie.runner.job_helpers.{name}" for name in ("artifact", "cache", "checkout"))
    script = f"import sys, {modules}; print(*(name for name in sys.modules if name.startswith('coterie_protocols.')))"
    result = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert result.stdout.split() == ["coterie_protocols.errors"]
