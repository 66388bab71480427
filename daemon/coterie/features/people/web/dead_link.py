"""The page for a run link that no longer works, for example because the machine that signed it was removed."""

from html import escape
from http import HTTPStatus
from typing import Final

from starlette.responses import HTMLResponse

_PAGE: Final = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta name="color-scheme" content="light dark">
<title>This link no longer works</title>
<h1>This link no longer works</h1>
<p>It is invalid or has been revoked, or the machine that created it was removed.</p>
<p>{advice}</p>
</html>
"""


def build_dead_link_page(run: str, *, has_sign_in: bool) -> HTMLResponse:
    """The page is the same whether or not the run exists."""
    if has_sign_in:
        advice = f'<a href="/sign-in?next=/runs/{escape(run)}">Sign in to see the run</a>'
    else:
        advice = f"On a machine of the coterie, run <code>coterie status {escape(run)}</code>"
    return HTMLResponse(_PAGE.format(advice=advice), HTTPStatus.NOT_FOUND)
