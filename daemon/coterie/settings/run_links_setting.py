"""The keys of the `run_links` setting that the core reads."""

import re
from typing import Annotated, Final

from pydantic import AfterValidator, BeforeValidator
from pydantic_settings import NoDecode

from coterie.settings.model import SettingsModel, Shared
from coterie.settings.settings_fields import build_map_parser

URL_CHARS_MAX: Final = 256
SIGN_IN_CALLBACK_PATH: Final = "/sign-in/callback"
_BASE_URL: Final = re.compile(r"https?://[\w.:\[\]-]+(?:/[\w.~%/-]*)?", re.ASCII | re.IGNORECASE)


def _normalize_base_url(url: str) -> str:
    url = url.strip().rstrip("/")
    if url and (len(url) > URL_CHARS_MAX or not _BASE_URL.fullmatch(url)):
        raise ValueError("expected a URL without credentials or a query, such as https://ci.example.org")
    return url


class RunLinksConfig(SettingsModel):
    """The keys of the `run_links` setting. Without `url`, this machine serves no links."""

    url: Annotated[str, AfterValidator(_normalize_base_url), Shared(is_secret=lambda _: False)] = ""

    @property
    def allows_sign_in(self) -> bool:
        """Other applications at the same origin could use the sessions."""
        return self.url.count("/") == 2


RunLinksSetting = Annotated[
    RunLinksConfig, NoDecode, BeforeValidator(build_map_parser("{url: https://ci.example.org}"))
]
