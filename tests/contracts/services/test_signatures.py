"""Each fake service has the members of the interface that it replaces, with the same parameters."""

import inspect
from collections.abc import Callable

import pytest

from coterie.api.routes.network import NetworkReporter
from coterie.cluster.interface import Daemon, Environments, Values
from coterie.cluster.members.membership import MembershipService
from coterie.cluster.overview.overview import OverviewQueries
from coterie.cluster.retention.disk import DiskService
from coterie.cluster.tasks.tasks import TaskService
from coterie.cluster.triggers.polling_views import ForgeStatusProvider
from coterie.cluster.triggers.views import RegistrationService, RepositoryOperations
from coterie.features.monitoring.notifications.views import NotificationsApi
from support.fake_daemon import FakeDaemon, FakeDisk, FakeEnvironments, FakeNetworkReporter, FakeValueStore
from support.fake_membership import FakeMembership
from support.fake_notifier import FakeNotifier
from support.fake_overview import FakeOverview
from support.fake_tasks import FakeTasks
from support.fake_triggers import FakeTriggers

FAKES = {
    Daemon: FakeDaemon(),
    Values: FakeValueStore(reveal_values=True),
    Environments: FakeEnvironments(),
    DiskService: FakeDisk(),
    NetworkReporter: FakeNetworkReporter(),
    MembershipService: FakeMembership(),
    NotificationsApi: FakeNotifier(),
    OverviewQueries: FakeOverview(FakeDaemon()),
    TaskService: FakeTasks(),
    RegistrationService: FakeTriggers(),
    RepositoryOperations: FakeTriggers(),
    ForgeStatusProvider: FakeTriggers(),
}


def describe_call(method: Callable[..., object]) -> tuple[bool, list[inspect.Parameter]]:
    """Return what a caller depends on: whether to await the method, and its parameters without annotations."""
    parameters = inspect.signature(method).parameters.values()
    return inspect.iscoroutinefunction(method), [
        parameter.replace(annotation=parameter.empty) for parameter in parameters
    ]


@pytest.mark.parametrize("interface", FAKES, ids=lambda interface: interface.__name__)
def test_fake_matches_interface(interface: type) -> None:
    fake = FAKES[interface]
    members = {name: member for name, member in inspect.getmembers(interface) if not name.startswith("_")}
    methods = {name: describe_call(member) for name, member in members.items() if inspect.isfunction(member)}
    properties = [name for name, member in members.items() if isinstance(member, property)]
    assert methods
    assert {name: describe_call(getattr(type(fake), name)) for name in methods} == methods
    assert [name for name in properties if not hasattr(fake, name)] == []
