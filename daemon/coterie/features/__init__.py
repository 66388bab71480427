"""The features of the daemon, and the list that registers them.

A feature is a package whose `__init__.py` defines `FEATURE`. Every command imports those files, so they name their
code in strings instead of importing it. The rest of the daemon imports only this module and `host.py`.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from importlib import import_module
from typing import Any, NamedTuple

FEATURES: tuple[str, ...] = (
    "coterie.features.relay",
    "coterie.features.oidc",
    "coterie.features.images",
    "coterie.features.state",
    "coterie.features.maps",
    "coterie.features.items",
    "coterie.features.exec",
    "coterie.features.batch_schedules",
    "coterie.features.fleet",
    "coterie.features.migration",
    "coterie.features.dashboard",
    "coterie.features.people",
    "coterie.features.monitoring",
    "coterie.features.runners",
    "coterie.features.prediction",
    "coterie.features.agents",
)
"""The packages of all features, in the order of their installation."""


class Command(NamedTuple):
    """A command that a feature adds to `group`. `section` and `summary` are for the help of a `LazyGroup`."""

    name: str
    target: str
    summary: str = ""
    section: str = ""
    group: str = "coterie"


class Feature(NamedTuple):
    """What a feature adds. Code is named as `module:attribute`, with the module relative to the feature's package."""

    needs: tuple[str, ...] = ()
    """The packages of the features that it imports or builds on. They must precede it in FEATURES."""
    install: str = ""
    """A function that takes a `FeatureHost`, and that the daemon calls once while it starts."""
    commands: tuple[Command, ...] = ()
    machine_check: str = ""
    """A function that takes the `Settings` and returns a `Check` of `coterie doctor` for this machine."""
    workflow_checks: str = ""
    """A function that also takes a `Client` or None, and yields `Check`s for the workflows in the current directory."""
    obstacles: str = ""
    """A function that takes a finished `DryRun` and returns its `Obstacle`s."""
    moved_obstacles: str = ""
    """An async function that takes jobs by workflow, the `JobRunner` and their tree, and returns their `Obstacle`s."""
    open_page: str = ""
    """A function that takes a `Client`, a page's path and whether to print JSON, and shows the page for `--web`."""
    settings: str = ""
    """A `SettingsModel` that declares the settings of the feature."""
    local_actions: Mapping[str, str] = {}
    """The `FeatureAction`s of `coterie run`, by action. Each also takes the run's directory as its first argument."""


def iter_features() -> Iterator[tuple[str, Feature]]:
    """Yield the package and the declaration of each feature."""
    for position, package in enumerate(FEATURES):
        feature: Feature = import_module(package).FEATURE
        if missing := set(feature.needs).difference(FEATURES[:position]):
            raise ValueError(f"{package} needs {', '.join(sorted(missing))}: list that before it in FEATURES")
        yield package, feature


def list_feature_commands(group: str) -> list[Command]:
    """Return the commands that features add to a group, with absolute targets."""
    return [
        command._replace(target=f"{package}.{command.target}")
        for package, feature in iter_features()
        for command in feature.commands
        if command.group == group
    ]


def load_entries(select: Callable[[Feature], str]) -> list[Any]:
    """Import an entry of each feature that has it."""
    return [load_target(f"{package}.{select(feature)}") for package, feature in iter_features() if select(feature)]


def list_settings_targets(left_out: bool = False) -> list[str]:
    """Return the settings models of the features in FEATURES, or of those in this directory that it leaves out."""
    packages: Iterable[str] = FEATURES
    if left_out:
        from pkgutil import iter_modules

        modules = iter_modules(__path__, f"{__name__}.")
        packages = (module.name for module in modules if module.ispkg and module.name not in FEATURES)
    return [f"{package}.{target}" for package in packages if (target := import_module(package).FEATURE.settings)]


def load_target(target: str) -> Any:
    """Import `module:attribute`."""
    module, _, attribute = target.partition(":")
    return getattr(import_module(module), attribute)
