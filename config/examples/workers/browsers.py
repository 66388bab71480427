"""Fetch web pages for tasks with the tag `browser`, using four headless browsers in parallel.

A page that hangs blocks only one browser, for at most a minute. To submit a task:

coterie task submit --name page --tag browser --input '{"url": "https://example.org"}' --retries 2 --wait
"""

import os
import subprocess
from concurrent.futures import ThreadPoolExecutor

from coterie import Client

COMMAND = [os.environ.get("BROWSER", "chromium"), "--headless", "--dump-dom"]


def browse(_: int) -> None:
    """Process tasks one at a time."""
    while task := Client().next_task(tags=["browser"]):
        with task:
            url = str(task.input["url"])
            if not url.startswith(("http://", "https://")):  # reject browser options and local files
                raise ValueError(f"no web page: {url}")
            page = subprocess.run([*COMMAND, url], capture_output=True, text=True, timeout=60, check=True)
            task.complete({"html": page.stdout})


with ThreadPoolExecutor(4) as browsers:
    list(browsers.map(browse, range(4)))
