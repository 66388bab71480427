"""Generates `coterie/formats/documents.py` from the view dataclasses of the daemon.

Run it after changing a view: `python tests/support/generate_documents.py`.
"""

import dataclasses
import json
import pkgutil
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import NoneType, UnionType
from typing import Any, Literal, Union, get_args, get_origin

TARGET = Path(__file__).parents[2] / "daemon/coterie/formats/documents.py"
HEADER = '''"""The types of the JSON documents that clients read from the daemon.

Do not edit: tests/support/generate_documents.py generates this file from the view dataclasses, which describe the
fields. At run time a document is the plain dict that the daemon sent, so keys from a newer daemon are preserved.
A `NotRequired` key has a default in its view, and an older daemon may omit it.
"""

from typing import Any, Literal, NotRequired, TypedDict
'''
FOOTER = "RunOrExecutionDocument = RunDocument | ExecutionDocument\n"
RESPONSES = {
    "coterie.features.dashboard.dashboard": "DashboardView",
    "coterie.api.routes.machine": "ServedJobsView",
    "coterie.api.routes.network": "NetworkView TriesView",
    "coterie.api.routes.blobs": "BlobView",
    "coterie.cluster.members.views": "MembersView InviteView "
    "RemovalView ReplacementView RolesView HeirView DrainView RecoveryView",
    "coterie.cluster.runs.links": "RunLinkView",
    "coterie.cluster.members.voters": "VotersView",
    "coterie.cluster.overview.insights.views": "HistoriesView DeploymentsView PendingDeploymentsView TimingsView",
    "coterie.cluster.overview.views": "RunRowsView",
    "coterie.cluster.tasks.views": "TasksView",
    "coterie.features.migration.views": "MigrationView",
    "coterie.cluster.triggers.polling_views": "AppKeyHoldersView DiscoveryView",
    "coterie.cluster.triggers.views": "RegistrationsView OutcomesView RepositoriesView",
    "coterie.cluster.views": "RunsView RunStepsView ArtifactsView ClockView StatusView VerifyView "
    "CopiesView ValuesView EnvironmentsView",
    "coterie.engine.service.views": "ExecutionView StepsView ExplanationView MetricsView",
    "coterie.cluster.health_checks": "ChecksView",
    "coterie.features.monitoring.notifications.views": "NotificationsView NotificationTestView",
    "coterie.features.oidc.service": "OidcView",
    "coterie.cluster.retention.views": "DiskView FreedView KeptRunView",
}
"""The views that clients read, by module. The views nested in them are included automatically."""
RENAMED = {
    "coterie.executions.views.StepView": "ExecutionStep",
    "coterie.engine.service.views.StepsView": "ExecutionSteps",
}
"""Names for the views whose class name is ambiguous."""


class DocumentWriter:
    """Translates dataclasses into the source of TypedDicts, each after the ones that it refers to."""

    def __init__(self) -> None:
        self.sources: list[str] = []
        self._views: dict[str, type] = {}

    def translate(self, hint: Any) -> str:
        """Return the type that a value of type `hint` has after a round trip through JSON."""
        origin, arguments = get_origin(hint), get_args(hint)
        if isinstance(hint, type) and dataclasses.is_dataclass(hint):
            return self._define(hint)
        if hint is NoneType:
            return "None"
        if hint in (str, int, float, bool):
            return hint.__name__
        if origin is Literal:
            return f"Literal{json.dumps(arguments)}"
        if origin in (Union, UnionType):
            if all(get_origin(argument) is Literal for argument in arguments):
                return f"Literal{json.dumps([value for argument in arguments for value in get_args(argument)])}"
            members = list(dict.fromkeys(map(self.translate, arguments)))
            return "Any" if any("Any" in member for member in members) else " | ".join(members)
        if origin in (Mapping, dict):
            return f"dict[str, {self.translate(arguments[1])}]"
        if origin in (Sequence, list) or (origin is tuple and arguments[-1] is ...):
            return f"list[{self.translate(arguments[0])}]"
        return "list[Any]" if origin is tuple else "Any"

    def _define(self, view: type) -> str:
        name = RENAMED.get(f"{view.__module__}.{view.__name__}", view.__name__.removesuffix("View")) + "Document"
        if name in self._views:
            if self._views[name] is not view:
                raise ValueError(f"{view} and {self._views[name]} are both named {name}: add one to RENAMED")
            return name
        self._views[name] = view
        lines = [f"class {name}(TypedDict):"]
        for field in dataclasses.fields(view):
            hint = self.translate(field.type)
            has_default = (field.default, field.default_factory) != (dataclasses.MISSING, dataclasses.MISSING)
            if has_default and field.name != "schema":
                hint = f"NotRequired[{hint}]"
            lines.append(f"    {field.name}: {hint}")
        self.sources.append("\n".join(lines) + "\n")
        return name


def generate() -> str:
    """Return the source of the documents module."""
    writer = DocumentWriter()
    for module, views in RESPONSES.items():
        for view in views.split():
            writer.translate(pkgutil.resolve_name(f"{module}:{view}"))
    return "\n\n".join([HEADER, *writer.sources, FOOTER])


if __name__ == "__main__":
    TARGET.write_text(generate())
