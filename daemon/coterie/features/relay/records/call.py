"""One request of a job for the coterie's records."""

import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final
from urllib.parse import quote, urlencode

from coterie.actions.runner.service.http import HttpRequest, Response, build_json_response
from coterie.features.relay.grant import Grant, RelayedJob
from coterie.features.relay.job_quota import JobQuota
from coterie.features.relay.ref_rules import RefRules
from coterie.features.relay.upstream import Upstream

PAGE_SIZE: Final = 30
PAGE_SIZE_MAX: Final = 100

Document = Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class RecordCall:
    """`path` is relative to the repository, and `forge_url` is the base of the forge's API."""

    request: HttpRequest
    path: str
    forge_url: str
    job: RelayedJob
    rules: RefRules
    upstream: Upstream
    quota: JobQuota

    @property
    def grant(self) -> Grant:
        return self.rules.grant

    @property
    def query(self) -> Mapping[str, str]:
        return self.request.query

    @property
    def url(self) -> str:
        """The URL that the job requested. Its token is valid only at that host."""
        return f"http://{self.request.headers.get('host', '')}{quote(self.request.path.rstrip('/'))}"

    def build_url(self, path: str) -> str:
        return f"{self.url.removesuffix(quote(self.path))}/actions/{path}"

    @property
    def needed_count(self) -> int:
        """How many items are worth finding: one more than this page ends with, and enough for a useful total."""
        return max(self._page * self._page_size, PAGE_SIZE_MAX) + 1

    @property
    def page_slice(self) -> slice:
        end = self._page * self._page_size
        return slice(end - self._page_size, end)

    def paginate(self, key: str, items: Sequence[Document]) -> Response:
        response = build_json_response({"total_count": len(items), key: items[self.page_slice]})
        if len(items) <= self.page_slice.stop:
            return response
        query = urlencode({**self.query, "page": self._page + 1})
        return replace(response, headers={**response.headers, "link": f'<{self.url}?{query}>; rel="next"'})

    @property
    def _page(self) -> int:
        return self._read_count("page", 1)

    @property
    def _page_size(self) -> int:
        return min(self._read_count("per_page", PAGE_SIZE), PAGE_SIZE_MAX)

    def _read_count(self, name: str, default: int) -> int:
        text = self.query.get(name, "")
        return int(text) if re.fullmatch("[1-9][0-9]{0,8}", text) else default


RecordHandler = Callable[[RecordCall], Awaitable[Response | None]]
