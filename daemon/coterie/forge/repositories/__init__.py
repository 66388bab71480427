"""The repository model: turns changes in a repository into runs, and keeps its record and schedules up to date.

`repository add`, `repository watch` and owner-wide discovery (`forge.sync`) each decide which repositories to poll and
when. They describe each one as a `Subscription` and pass it to `RepositorySync`, which does everything else.
`workflow register` polls nothing: `cluster.triggers.registered_repositories` assigns its workflows to repositories.
"""
