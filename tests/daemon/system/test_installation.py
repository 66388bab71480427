"""Tests for the checks and hints about the installation."""

import subprocess
import sys

POSIX_ONLY_MODULES = ("fcntl", "grp", "pwd", "resource", "termios")


def test_windows_gets_one_line_that_names_an_alternative() -> None:
    script = (
        f"import sys, click; sys.modules.update(dict.fromkeys({POSIX_ONLY_MODULES}));"
        "from coterie.cli.main import main; sys.platform = 'win32'; main(['status'])"
    )
    result = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=False)
    (line,) = result.stderr.splitlines()
    assert "Coterie needs Linux" in line
    assert "WSL 2" in line
    assert result.returncode != 0
