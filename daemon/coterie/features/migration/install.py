"""Starts the audit of added repositories, and adds the route for migrations."""

from coterie.features.host import FeatureHost
from coterie.features.migration.audit import Auditor
from coterie.features.migration.routes import add_migration_routes
from coterie.features.migration.service import MigrationService


def install(host: FeatureHost) -> None:
    repositories = host.repositories
    auditor = Auditor(repositories.added_poller)
    repositories.audit_added = auditor.audit_added
    host.extensions.tasks.append(auditor.run)
    service = MigrationService(repositories.commands, host.shared_values, auditor, host.jobs)
    host.extensions.tasks.append(service.keep_recovering)
    add_migration_routes(host.extensions.routes, service)
