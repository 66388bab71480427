"""Each fake service has the members of the interface that it replaces, with the same parameters."""

import inspect
from collections.abc import Callable

import pytest

from coterie.api.routes.network import Reporting
from coterie.cluster.interface import Daemon, Environments, Values
from coterie.cluster.members.membership import Membership
from coterie.cluster.overview.overview import Overviews
from coterie.cluster.tasks.tasks import Tasks
from coterie.cluster.triggers.polling_views import Discovering
from coterie.cluster.triggers.views import Registering, Watching
from coterie.monitoring.notifications.views import Notifying
from coterie.retention.disk import Disk
from support.control_double import DaemonDouble, DiskDouble, EnvironmentsDouble, NetworkDouble, ValuesDouble
from support.membership_double import MembershipDouble
from support.notify_double import NotifyDouble
from support.overview_double import OverviewDouble
from support.task_double import TaskDouble
from support.trigger_double import TriggerDouble

FAKES = {
    Daemon: DaemonDouble(),
    Values: ValuesDouble(shown=True),
    Environments: EnvironmentsDouble(),
    Disk: DiskDouble(),
    Reporting: NetworkDouble(),
    Membership: MembershipDouble(),
    Notifying: NotifyDouble(),
    Overviews: OverviewDouble(DaemonDouble()),
    Tasks: TaskDouble(),
    Registering: TriggerDouble(),
    Watching: TriggerDouble(),
    Discovering: TriggerDouble(),
}


def describe_call(method: Callable[..., object]) -> tuple[bool, list[inspect.Parameter]]:
    """Returns what a caller depends on: whether to await the method, and its parameters without annotations."""
    parameters = inspect.signature(method).parameters.values()
    return inspect.iscoroutinefunction(method), [each.replace(annotation=each.empty) for each in parameters]


@pytest.mark.parametrize("interface", FAKES, ids=lambda interface: interface.__name__)
def test_fake_matches_interface(interface: type) -> None:
    fake = FAKES[interface]
    members = {name: member for name, member in inspect.getmembers(interface) if not name.startswith("_")}
    methods = {name: describe_call(member) for name, member in members.items() if inspect.isfunction(member)}
    properties = [name for name, member in members.items() if isinstance(member, property)]
    assert methods
    assert {name: describe_call(getattr(type(fake), name)) for name in methods} == methods
    assert [name for name in properties if not hasattr(fake, name)] == []
