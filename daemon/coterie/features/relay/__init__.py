"""The relay behind `github.token`.

A job gets a random token. The member that has the repository's credential, or the repository itself, performs the
job's git and API requests within the job's `permissions`. `issuer.py` runs on the job's machine, and the other modules
run on that member.
"""

from coterie.features import Feature

FEATURE = Feature(install="install:install")
