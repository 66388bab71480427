"""Moves workflows from a forge's own Actions to the coterie and back, and checks that the two stay consistent."""

from coterie.features import Command, Feature

FEATURE = Feature(install="install:install", commands=(Command("migrate", "command:migrate", group="repository"),))
