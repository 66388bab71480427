"""The route of the greeter."""

from dataclasses import dataclass

from coterie.api.routing import DASHBOARD
from coterie.features.host import FeatureHost

from .settings import GreeterSettings


@dataclass(frozen=True, slots=True)
class GreetingView:
    text: str


def install(host: FeatureHost) -> None:
    @host.extensions.routes.get("/v1/greeting", DASHBOARD)
    async def greet(name: str) -> GreetingView:
        """Greet someone in the name of the coterie."""
        greeting = host.read_settings(GreeterSettings).greeting
        return GreetingView(f"{greeting}, {name}, from {host.node.coterie.name}")
