"""Tests for the checks and hints about the installation."""

import subprocess
import sys

import pytest

POSIX_ONLY_MODULES = ("fcntl", "grp", "pwd", "resource", "termios")


@pytest.mark.parametrize(("platform", "alternative"), [("darwin", "virtual machine"), ("win32", "WSL 2")])
def test_other_systems_get_one_line_that_names_an_alternative(platform: str, alternative: str) -> None:
    script = (
        f"import sys, click; sys.modules.update(dict.fromkeys({POSIX_ONLY_MODULES}));"
        f"from coterie.cli.main import main; sys.platform = {platform!r}; main(['status'])"
    )
    result = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=False)
    (line,) = result.stderr.splitlines()
    assert "Coterie needs Linux" in line
    assert alternative in line
    assert result.returncode != 0
