"""Adds the dashboard's server, and the routes that open it."""

from coterie.features.dashboard.dashboard import Dashboard
from coterie.features.dashboard.routes import add_dashboard_routes
from coterie.features.dashboard.settings import DashboardSettings
from coterie.features.host import FeatureHost


def install(host: FeatureHost) -> None:
    config = host.read_settings(DashboardSettings).dashboard
    dashboard = Dashboard(config.address, config.enabled, config.hosts)
    host.extensions.servers.append(dashboard.run)
    host.extensions.get_dashboard_address = lambda: dashboard.address
    add_dashboard_routes(host.extensions.routes, dashboard)
