"""The form of a setting's declaration, and the model that combines the declarations of the core and the features.

A setting is a field of a `SettingsModel`, and the string below the field is its description:

    slots: Annotated[Integer, Live.OFFER] = Field(default=4, ge=0)
    'Maximum number of concurrent tasks.'

A change needs a restart unless the field has a `Live` marker. A `default_factory` means that the default depends on the
machine. To add keys to a map such as `github`, a feature declares a field of that name whose model has the new keys.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from enum import Enum, auto
from functools import cache
from typing import Annotated, Any, Final, TypeVar, cast

from pydantic import BaseModel, ConfigDict, create_model
from pydantic.fields import FieldInfo

ModelT = TypeVar("ModelT", bound=BaseModel)


class SettingsModel(BaseModel):
    """The base of the models that declare settings, or the keys of one setting."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    def find_suspicious_values(self) -> Iterator[str]:
        """Yield a warning for each valid value that is probably a mistake. A feature's model may override this."""
        yield from ()


class Live(Enum):
    """Marks a setting that needs no restart, and says when a change takes effect."""

    NOW = auto()
    """Immediately. The code that uses it subscribes to it, or reads the current settings each time."""
    NEXT_JOB = auto()
    OFFER = auto()
    """For the next job. The machine also announces again which jobs it accepts."""
    CAPACITY = auto()
    """For the next job. The machine also measures its capacity again."""
    CLEANUP = auto()


@dataclass(frozen=True, slots=True)
class RestartFor:
    """Marks a live setting that still needs a restart if the result of `select` for one of its keys changes."""

    key: str
    select: Callable[[Any], object] = lambda value: value


@dataclass(frozen=True, slots=True)
class Shared:
    """Marks a live setting, or a key of one, that `coterie config set --shared` can set.

    Only servers use the value, unless it `is_for_all`. `find_problem` says why a valid value cannot be shared.
    """

    is_for_all: bool = False
    is_secret: Callable[[Any], bool] = lambda _: True
    find_problem: Callable[[Any], str] = lambda _: ""


LOCAL_RUNS: Final = object()
"""Marks a setting of the core that `coterie run` reads. Of a map, it reads only the keys that are also marked."""


def list_marked(model: type[BaseModel], *markers: object) -> list[str]:
    """Return the names of the fields that have one of the markers."""
    return [name for name, field in model.model_fields.items() if any(mark in field.metadata for mark in markers)]


@cache
def combine_models(core: type[ModelT], *features: type[BaseModel]) -> type[ModelT]:
    """Return a subclass of all the models. Raise TypeError if two of them declare the same setting."""
    declarations: dict[str, list[FieldInfo]] = {}
    models: tuple[type[BaseModel], ...] = (core, *features)
    for model in models:
        for name, field in model.model_fields.items():
            declarations.setdefault(name, []).append(field)
    maps = {name: _combine_keys(name, fields) for name, fields in declarations.items() if len(fields) > 1}
    combined = create_model(core.__name__, __base__=models[::-1], **maps)
    combined.model_rebuild()
    return cast("type[ModelT]", combined)


def _combine_keys(name: str, fields: list[FieldInfo]) -> Any:
    """Return the type and default of a map that has the keys of all `fields`, and the markers of the first."""
    models = [type(field.default) for field in reversed(fields) if isinstance(field.default, BaseModel)]
    if len(models) < len(fields):
        raise TypeError(f"the setting `{name}` is declared more than once")
    combined = create_model(models[-1].__name__, __base__=tuple(models))
    return Annotated[combined, *fields[0].metadata], combined()
