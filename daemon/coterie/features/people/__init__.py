"""People of a forge: their sign-in, the actions that a member takes for them, and the server for run links."""

from coterie.features import Feature

FEATURE = Feature(needs=("coterie.features.dashboard",), install="install:install", settings="settings:PeopleSettings")
