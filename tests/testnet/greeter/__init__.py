"""The smallest feature with a route, a command and a setting."""

from coterie.features import Command, Feature

FEATURE = Feature(
    install="install:install",
    settings="settings:GreeterSettings",
    commands=(Command("greet", "command:greet", "Greet someone.", "Workflows"),),
)
