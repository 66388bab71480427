"""The setting of the greeter."""

from typing import Annotated

from coterie.settings.model import Live, SettingsModel


class GreeterSettings(SettingsModel):
    greeting: Annotated[str, Live.NOW] = "Hello"
    """The word with which `coterie greet` starts."""
