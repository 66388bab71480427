"""Loads and validates the settings of the core and of the features.

From highest to lowest precedence: the command line, the environment (COTERIE_LEASE_S=3), one YAML file, and the
defaults. Lists in the environment are comma-separated. `coterie config` documents every setting.
"""

import difflib
import os
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, get_args

from pydantic import BaseModel, ValidationError
from pydantic_core import ErrorDetails
from pydantic_settings import BaseSettings, EnvSettingsSource, PydanticBaseSettingsSource, SettingsConfigDict

from coterie.features import list_settings_targets, load_target
from coterie.formats.humanize import truncate_to_fit
from coterie.formats.secret_url import redact_user_info
from coterie.settings.declarations import CoreSettings
from coterie.settings.model import ModelT, SettingsModel, combine_models
from coterie.settings.settings_fields import (
    deduplicate,
)
from coterie.settings.settings_file import SettingsFile, read_settings_file, replace_key
from coterie.system.locations import (
    CONFIG_VARIABLE,
    ENVIRONMENT_PREFIX,
    SYSTEM_CONFIG,
    list_default_config_files,
    may_exist,
)
from coterie.system.machine import get_architecture, get_default_labels
from coterie_protocols.errors import UserError
from coterie_protocols.runner_labels import X64, mark_explicit
from coterie_protocols.workflow.syntax.tags import TAGS, strip_routing_tags

QUOTED_CHARS_MAX: Final = 100
LATEST_UBUNTU_ALIASES: Final = ("ubuntu-slim", "ubuntu-26.04")
"""The labels that a machine also accepts if it stands in for ubuntu-latest."""
NETWORK_KEY_FILE: Final = "swarm.key"
"""The file name that Kubo uses."""
_LOOPBACK: Final = re.compile(r"/ip4/127\.|/ip6/::1/")
OPTION_NAMES: Final = {"labels": "--label", "lease_s": "--lease"}
"""Command-line options whose names differ from those of their settings."""


class Settings(BaseSettings, CoreSettings):
    """The settings. Use `load_settings`, which adds those of the features and produces readable errors."""

    model_config = SettingsConfigDict(env_prefix=ENVIRONMENT_PREFIX, frozen=True, extra="forbid", validate_default=True)

    def read(self, model: type[ModelT]) -> ModelT:
        """Return these settings as the model of an installed feature."""
        if not isinstance(self, model):
            raise TypeError(f"no installed feature names {model.__name__} as its `settings`")
        return self

    def find_network_key_file(self) -> Path | None:
        """Return the private network's key file, or None if this peer is not in a private network."""
        default_path = self.data_dir / NETWORK_KEY_FILE
        return self.network_key or (default_path if os.path.exists(default_path) else None)

    def list_optional_listen_addresses(self) -> tuple[str, ...]:
        """Return the addresses to listen on where possible. A `listen` setting is complete, and disables them."""
        return () if "listen" in self.model_fields_set else ("/ip6/::/tcp/7411",)

    def uses_public_network(self) -> bool:
        """Return whether this peer may use public nodes and services for discovery."""
        if self.public_network is not None:
            return self.public_network
        return self.find_network_key_file() is None and not all(_LOOPBACK.match(address) for address in self.listen)

    @property
    def explicit_name(self) -> str | None:
        """The configured machine name, or None if it defaults to the host name."""
        return self.name if "name" in self.model_fields_set else None

    def list_offered_labels(self) -> tuple[str, ...]:
        """Return the `runs-on` labels that this machine matches.

        These are the default labels, the `stands_in_for` and `labels` settings, and the policy's tags.
        """
        tags = strip_routing_tags(tag for tag in self.policy.tags or () if tag in TAGS)
        hosted = (*(LATEST_UBUNTU_ALIASES if "ubuntu-latest" in self.stands_in_for else ()), *self.stands_in_for)
        # GitHub's ARM runners have separate labels.
        arm_labels = (f"{label}-arm" for label in hosted if re.fullmatch(r"ubuntu-[\d.]+", label))
        stands_in_for = (*(arm_labels if get_architecture() == "arm64" else ()), *hosted)
        return deduplicate((*get_default_labels(), *stands_in_for, *self.labels, *tags))

    def list_explicit_markers(self) -> list[str]:
        """Return the labels that announce which x64 labels the owner has set on a machine of another architecture."""
        is_default = self.stands_in_for == CoreSettings.model_fields["stands_in_for"].default
        explicit = (*self.labels, *(() if is_default else self.stands_in_for))
        return [] if get_architecture() == X64 else mark_explicit(explicit)

    @classmethod
    def settings_customise_sources(
        cls,
        settings_cls: type[BaseSettings],
        init_settings: PydanticBaseSettingsSource,
        env_settings: PydanticBaseSettingsSource,
        dotenv_settings: PydanticBaseSettingsSource,
        file_secret_settings: PydanticBaseSettingsSource,
    ) -> tuple[PydanticBaseSettingsSource, ...]:
        """Use only constructor arguments. `load_settings` merges the sources, so that errors can name their source."""
        return (init_settings,)


def load_feature_models(left_out: bool = False) -> list[type[SettingsModel]]:
    """Import the models of the installed features, or of the features that are left out."""
    return [load_target(target) for target in list_settings_targets(left_out)]


def get_settings_model() -> type[Settings]:
    """Return the model that has the settings of the core and of all installed features."""
    return combine_models(Settings, *load_feature_models())


def load_settings(config: Path | None = None, overrides: Mapping[str, object] | None = None) -> Settings:
    """Load the settings. `overrides` come from the command line, and None values are ignored.

    Raise a single UserError that lists every invalid value with its file and line, variable or option.
    """
    file = _load_settings_file(config)
    environment = EnvSettingsSource(get_settings_model())()
    options = {key: value for key, value in (overrides or {}).items() if value is not None}
    return validate_settings(file, environment, options)


def validate_settings(file: SettingsFile, environment: Mapping[str, object], options: Mapping[str, object]) -> Settings:
    """Merge and validate the three sources. Raise UserError like `load_settings`."""
    values = {**file.values, **environment, **options}
    try:
        return get_settings_model().model_validate(values)
    except ValidationError as error:
        errors = error.errors()
    if (remaining := _omit_left_out_defaults(file.values, errors)) != file.values:
        return validate_settings(replace(file, values=remaining), environment, options)
    errors = _redact_errors(errors, values)
    problems = dict.fromkeys(_format_problem(details, file, environment, options) for details in errors)
    raise UserError("\n".join(problems), "list all settings and their defaults with: coterie config")


def _omit_left_out_defaults(values: Mapping[str, object], errors: list[ErrorDetails]) -> Mapping[str, object]:
    """Remove the unknown keys that are defaults of a left-out feature, so that a file written with it stays valid."""
    unknown = [error for error in errors if error["type"] == "extra_forbidden"]
    if unknown and (left_out := load_feature_models(left_out=True)):
        complete = combine_models(Settings, *load_feature_models(), *left_out)
        for error in unknown:
            keys, value = list(map(str, error["loc"])), error["input"]
            for key in reversed(keys):
                value = {key: value}
            with suppress(ValidationError):  # the caller reports the key as unknown
                if getattr(complete.model_validate(value), keys[0]) == getattr(complete(), keys[0]):
                    values = replace_key(values, keys, None)
    return values


def redact_setting(value: Any, is_valid: bool = True) -> Any:
    """Hide the logins and query values of all URLs in a value. In an invalid value, a URL may lack its scheme."""
    if isinstance(value, Mapping):
        return dict(redact_setting(list(value.items()), is_valid))
    if isinstance(value, list | tuple):
        return type(value)(redact_setting(item, is_valid) for item in value)
    if isinstance(value, str) and "://" in value:
        return re.sub(r"([?&][\w-]+=)[^&{]+", r"\1…", redact_user_info(value))
    return re.sub(r"(?s)^([^/]*|.*:.*)@", "…@", value) if isinstance(value, str) and not is_valid else value


def _redact_errors(errors: list[ErrorDetails], values: Mapping[str, object]) -> list[ErrorDetails]:
    """Validate the invalid settings again without their logins, so that no validator can quote a part of one."""
    by_key = {str(error["loc"][0]): error for error in errors}
    try:
        get_settings_model().model_validate(
            {key: redact_setting(value, key not in by_key) for key, value in values.items()}
        )
    except ValidationError as error:
        if errors := [details for details in error.errors() if details["loc"][0] in by_key]:
            return errors
    message = "a URL's user name or password is invalid; percent-encode its special characters"
    return [{**error, "type": "value_error", "msg": message} for error in by_key.values()]


def find_setting_origins(config: Path | None = None) -> dict[str, str]:
    """Return the origin of each non-default value: an environment variable, or a file and line.

    Raise UserError if the settings file is unreadable or invalid.
    """
    file = _load_settings_file(config)
    variables = {key: ENVIRONMENT_PREFIX + key.upper() for key in EnvSettingsSource(get_settings_model())()}
    return {**{key: file.locate((key,)) for key in file.values}, **variables}


def find_settings_path(config: Path | None = None) -> Path:
    """Return the settings file in use or, if there is none, the place to create it."""
    if config is not None or os.environ.get(CONFIG_VARIABLE):
        return (config or Path(os.environ[CONFIG_VARIABLE])).absolute()
    paths = list(list_default_config_files())
    return next(filter(os.path.exists, paths), paths[0])  # an inaccessible file belongs to another user


def _load_settings_file(config: Path | None) -> SettingsFile:
    if config is None and (configured_path := os.environ.get(CONFIG_VARIABLE)):
        config = Path(configured_path)
    if config is not None:
        return read_settings_file(config)
    path = find_settings_path()
    return read_settings_file(path) if os.path.exists(path) else SettingsFile(SYSTEM_CONFIG)


def find_inaccessible_settings() -> Path | None:
    """Return the settings file that would take precedence if this user could access its directory, or None."""
    if CONFIG_VARIABLE in os.environ:
        return None
    first = next(filter(may_exist, list_default_config_files()), None)
    return None if first is None or os.path.exists(first) else first


def _format_problem(
    error: ErrorDetails, file: SettingsFile, environment: Mapping[str, object], options: Mapping[str, object]
) -> str:
    key, name = str(error["loc"][0]), ".".join(part for part in error["loc"] if isinstance(part, str))
    if key in options:
        source = OPTION_NAMES.get(key, f"--{key.replace('_', '-')}")
    elif key in environment:
        source = ENVIRONMENT_PREFIX + key.upper()
    else:
        source = file.locate(error["loc"])
    if error["type"] == "extra_forbidden":
        valid_keys = list(_list_keys(get_settings_model()))
        if "." in name and name in valid_keys:
            parent, _, child = name.partition(".")
            return f"{source}: write `{name}` on two lines: `{parent}:`, and indented below it `{child}:`"
        suggestions = difflib.get_close_matches(name.lower().replace("-", "_"), valid_keys, n=1, cutoff=0.5)
        return f"{source}: unknown setting `{name}`" + (f"; did you mean `{suggestions[0]}`?" if suggestions else "")
    return f"{source}: `{name}`: {_format_reason(error)}"


def _list_keys(annotation: object, prefix: str = "") -> Iterator[str]:
    """Yield the dotted names of the fields of the models in a type, at any depth."""
    if isinstance(annotation, type) and issubclass(annotation, BaseModel):
        for name, field in annotation.model_fields.items():
            yield prefix + name
            yield from _list_keys(field.annotation, f"{prefix}{name}.")
    else:
        for argument in get_args(annotation):
            yield from _list_keys(argument, prefix)


def _format_reason(error: ErrorDetails) -> str:
    if error["type"] == "value_error":
        return str(error["msg"]).removeprefix("Value error, ")
    expectation = re.sub("^(Input|Value|Tuple|String) should", "must", str(error["msg"]))
    expectation = expectation.replace(" after validation", "").split(", unable to parse")[0]
    return f"{expectation}; got {truncate_to_fit(repr(error['input']), QUOTED_CHARS_MAX)}"
