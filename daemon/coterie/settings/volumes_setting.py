"""The `volumes` setting: lasting directories of this machine, and whose jobs may use them."""

import re
from typing import Annotated, Final

from pydantic import AfterValidator, BeforeValidator, Field
from pydantic_settings import NoDecode

from coterie.settings.model import LOCAL_RUNS, SettingsModel
from coterie.settings.policy_setting import Name, coerce_to_list, normalize_repository
from coterie.settings.settings_fields import AbsolutePath, build_map_parser

VOLUMES_MAX: Final = 16


def _validate_name(name: str) -> str:
    """Each name must give its own label, and its own variable."""
    if not re.fullmatch(r"[a-z0-9][a-z0-9-]{0,39}", name):
        raise ValueError(f"invalid name {name[:80]!r}: use up to 40 lowercase letters, digits and hyphens")
    return name


def _normalize_user(text: str) -> str:
    if "/" not in text and "*" in text:
        raise ValueError(f"`{text}` names no machine or repository; only repositories have patterns: github.com/acme/*")
    is_hosted = "/" in text and not text.startswith("/")
    return normalize_repository(text) if is_hosted else text


_Users = Annotated[tuple[Annotated[Name, AfterValidator(_normalize_user)], ...], BeforeValidator(coerce_to_list)]


class VolumeConfig(SettingsModel):
    """`read` and `write` list repositories, whose names have a slash, and machines."""

    path: Annotated[AbsolutePath, LOCAL_RUNS]
    read: Annotated[_Users, LOCAL_RUNS] = ()
    write: Annotated[_Users, LOCAL_RUNS] = ()


VolumesSetting = Annotated[
    dict[Annotated[str, AfterValidator(_validate_name)], VolumeConfig],
    NoDecode,
    BeforeValidator(build_map_parser("{models: {path: /srv/models, write: [ci-server]}}")),
    Field(max_length=VOLUMES_MAX),
]
