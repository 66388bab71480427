"""A real browser for tests: Chromium driven by playwright-core, with axe for accessibility checks."""

import atexit
import json
import subprocess
import sys
from functools import cache
from pathlib import Path
from typing import Any, Literal

from support.node_packages import install_node_packages
from support.tools import require_tool

PACKAGES = ("playwright-core@1.66.1", "axe-core@4.14.1")
DRIVER = Path(__file__).with_name("browser.mjs")
WAIT_S = 30.0


class Browser:
    """A Chromium instance shared by all tests of a process. Each visit starts without cookies or other stored state."""

    def __init__(self, chromium: str, packages: Path) -> None:
        command = [sys.executable, DRIVER.with_name("without_netlink.py"), "node", DRIVER, chromium]
        self._driver = subprocess.Popen(command, cwd=packages, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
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
        allowed_errors: tuple[str, ...] = (),
    ) -> Any:
        """Open `url`, navigate to `path`, run `script` (the body of an async function) and return its result.

        The script can use Playwright's `page` and `context`, `argument`, and `axe(page)`, which returns a list of
        violations. The test fails if the page reports an error that contains none of the strings in `allowed_errors`.
        """
        request = {"url": url, "path": path, "script": script, "argument": argument, "width": width, "height": height}
        assert self._driver.stdin is not None
        assert self._driver.stdout is not None
        self._driver.stdin.write(json.dumps({**request, "scheme": scheme, "timeout": WAIT_S * 1000}) + "\n")
        self._driver.stdin.flush()
        response = json.loads(self._driver.stdout.readline() or '{"error": "the browser exited", "errors": []}')
        assert "error" not in response, "\n".join([response["error"], *response["errors"]])
        unexpected = [error for error in response["errors"] if not any(allowed in error for allowed in allowed_errors)]
        assert not unexpected, "\n".join(unexpected)
        return response["result"]


@cache
def get_browser() -> Browser:
    """Return the shared browser, starting it on first use. The headless shell needs half the CPU time of the others."""
    chromium = require_tool("chromium-headless-shell", "chromium", "chromium-browser", "google-chrome")
    return Browser(chromium, install_node_packages(*PACKAGES))
