"""OpenID Connect tokens for jobs with `id-token: write`. See docs/guides/oidc.md.

A job's machine (`issuer`) asks a member that has a signing key (`signer`). That member catches up with the voters
(`read_barrier`) and derives the token's claims from the clock (`claims`). `service` manages the keys.
"""

from coterie.features import Command, Feature

FEATURE = Feature(
    needs=("coterie.features.relay",),
    install="install:install",
    commands=(
        Command("oidc", "command:oidc", "Let jobs log in to Vault and to clouds without stored keys.", "Workflows"),
    ),
)
