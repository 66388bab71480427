"""The route for `coterie repository migrate`."""

from typing import Annotated

from pydantic import Field

from coterie.api.bodies import NoBody
from coterie.api.routing import Routes
from coterie.cluster.requests import PathText
from coterie.features.migration.service import MigrationService
from coterie.features.migration.views import MigrationStep, MigrationView


class MigrateRepositoryBody(NoBody):
    """A step of a repository's migration, for the given workflow files or for all that qualify.

    A dry run reports what the step would change on the forge. It still adds the repository and imports its values.
    With `confirmed`, which lists `chosen` and then `changes` of a dry run, the step fails if it would do anything else.
    """

    location: PathText
    token: Annotated[str, Field(max_length=4096, repr=False)] = ""
    step: MigrationStep = "plan"
    workflows: Annotated[tuple[PathText, ...], Field(max_length=500)] = ()
    shared: bool = False
    dry_run: bool = False
    confirmed: Annotated[tuple[PathText, ...], Field(max_length=10_000)] | None = None


def add_migration_routes(routes: Routes, migrations: MigrationService) -> None:
    @routes.post("/v1/repositories/migrate")
    async def migrate(body: MigrateRepositoryBody) -> MigrationView:
        """Plan, shadow, move or give back the workflows that a forge's own Actions run."""
        return await migrations.migrate(
            body.location,
            body.token,
            body.step,
            body.workflows,
            is_dry_run=body.dry_run,
            confirmed=body.confirmed,
            is_shared=body.shared,
        )
