"""The relay behind `github.token`.

A job gets a random token. The member that has the repository's credential, or the repository itself, performs the
job's git and API requests within the job's `permissions`. `issuer.py` runs on the job's machine, and the other modules
run on that member.

The relay addresses a repository by name. If that is renamed and another takes its name, a running job reaches the other
until the next poll. A push to a SHA-256 repository fails if that is empty or has no mirror here. If the forge has a
loopback address, `lfs: true` works only for the job's own repository.
"""

from coterie.features import Feature

FEATURE = Feature(install="install:install")
