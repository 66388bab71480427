"""A real browser for tests: Chromium, driven by playwright-core, with axe to find what keeps people out."""

import atexit
import json
import subprocess
from functools import cache
from pathlib import Path
from typing import Any, Literal

from support.node_packages import node_packages
from support.tools import require_tool

PACKAGES = ("playwright-core@1.66.1", "axe-core@4.14.1")
DRIVER = Path(__file__).with_name("browser.mjs")
WAIT_S = 30.0


class Browser:
    """A Chromium for all tests of a process; each visit begins without cookies or anything else kept."""

    def __init__(self, chromium: str, packages: Path) -> None:
        self._driver = subprocess.Popen(
            ["node", str(DRIVER), chromium], cwd=packages, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        atexit.register(self._driver.communicate)

    def visit(
        self,
        url: str,
        script: str,
        argument: object = None,
        *,
        path: str = "",
        width: int = 1280,
        height: int = 800,
        scheme: Literal["light", "dark"] = "light",
        complaints: tuple[str, ...] = (),
    ) -> Any:
        """Opens an address, then the `path` there, and runs `script`, the body of an async function; gives its result.

        The script has playwright's `page` and `context`, the `argument`, and `axe(page)`, which gives a list of
        findings. The test fails where the page complains of anything that contains none of `complaints`.
        """
        wanted = {"url": url, "path": path, "script": script, "argument": argument, "width": width, "height": height}
        assert self._driver.stdin is not None
        assert self._driver.stdout is not None
        self._driver.stdin.write(json.dumps({**wanted, "scheme": scheme, "timeout": WAIT_S * 1000}) + "\n")
        self._driver.stdin.flush()
        answer = json.loads(self._driver.stdout.readline() or '{"error": "the browser is gone", "complaints": []}')
        assert "error" not in answer, "\n".join([answer["error"], *answer["complaints"]])
        heard = [each for each in answer["complaints"] if not any(known in each for known in complaints)]
        assert not heard, "\n".join(heard)
        return answer["told"]


@cache
def browser() -> Browser:
    """Starts the browser on first use."""
    chromium = require_tool("chromium", "chromium-browser", "google-chrome")
    return Browser(chromium, node_packages(*PACKAGES))
