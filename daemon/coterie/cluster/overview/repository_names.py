"""The names under which runs are listed. They follow a repository's ID on its forge, not its name at the time."""

from coterie_protocols.dialects import DIALECTS
from coterie_protocols.replica.queries.repositories import RepositoryQueries


def map_listed_names(repositories: RepositoryQueries) -> dict[str, str]:
    """Return the name of each repository that is or was polled on a forge, by ID.

    One that was removed or deleted does not share a name with its successor.
    """
    names: dict[str, str] = {}
    taken: set[str] = set()
    recorded = sorted(repositories, key=lambda item: item.state == "deleted")
    for repository in (*recorded, *repositories.list_removed()):
        if repository.id in names or repository.host_type not in DIALECTS or not repository.is_shared:
            continue
        name = repository.name.lower()
        names[repository.id] = f"{name} (former)" if name in taken else name
        taken.add(name)
    return names
