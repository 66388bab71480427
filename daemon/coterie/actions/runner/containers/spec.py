"""A job's `container` and `services`, with their expressions evaluated.

Source: actions/runner, PipelineTemplateConverter.cs; docs.github.com, "Workflow syntax", jobs.<job_id>.container.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import cast

from coterie.actions.runner.steps.step_use import JobStepFailed
from coterie_protocols.names import IMAGE_PREFIX
from coterie_protocols.workflow.expressions import to_text
from coterie_protocols.workflow.expressions.template import INSERT_KEY
from coterie_protocols.workflow.model import Container, Json

Evaluate = Callable[[str], Json]


@dataclass(frozen=True, slots=True)
class ContainerSpec:
    """The evaluated definition of a container."""

    image: str
    env: Mapping[str, str] = field(default_factory=dict[str, str])
    ports: tuple[str, ...] = ()
    volumes: tuple[str, ...] = ()
    options: str = ""
    username: str = ""
    password: str = field(default="", repr=False)
    entrypoint: str = ""
    command: str = ""


def evaluate_container(definition: Container, evaluate: Evaluate) -> ContainerSpec | None:
    """Evaluate a container definition. Return None if its image is empty. Raise ExpressionError or JobStepFailed."""
    image = evaluate(definition.image)
    if isinstance(image, dict):
        return _parse_container(image)
    spec = ContainerSpec(
        image=_parse_image(image),
        env={to_text(evaluate(name)): to_text(evaluate(value)) for name, value in definition.env.items()},
        ports=_to_strings([evaluate(port) for port in definition.ports]),
        volumes=_to_strings([evaluate(volume) for volume in definition.volumes]),
        options=to_text(evaluate(definition.options)),
        username=to_text(evaluate(definition.username)),
        password=to_text(evaluate(definition.password)),
        entrypoint=to_text(evaluate(definition.entrypoint)),
        command=to_text(evaluate(definition.command)),
    )
    return spec if spec.image else None


def evaluate_services(definitions: Mapping[str, Container], evaluate: Evaluate) -> dict[str, ContainerSpec]:
    """Evaluate the services and return those that have an image, by name. Raise ExpressionError or JobStepFailed."""
    specs = dict[str, ContainerSpec | None]()
    for name, service in definitions.items():
        if name == INSERT_KEY:
            specs.update(
                {
                    service_name: _parse_container(value)
                    for service_name, value in _to_mapping(evaluate(service.image)).items()
                }
            )
        else:
            specs[name] = evaluate_container(service, evaluate)
    return {name: spec for name, spec in specs.items() if spec is not None}


def _parse_container(value: Json) -> ContainerSpec | None:
    """Parse a container definition that is the result of a single expression."""
    if not isinstance(value, dict):
        image = _parse_image(value)
        return ContainerSpec(image) if image else None
    credentials = _to_mapping(value.get("credentials"))
    spec = ContainerSpec(
        image=_parse_image(value.get("image")),
        env={name: to_text(item) for name, item in _to_mapping(value.get("env")).items()},
        ports=_to_strings(value.get("ports")),
        volumes=_to_strings(value.get("volumes")),
        options=to_text(value.get("options")),
        username=to_text(credentials.get("username")),
        password=to_text(credentials.get("password")),
        entrypoint=to_text(value.get("entrypoint")),
        command=to_text(value.get("command")),
    )
    return spec if spec.image else None


def _parse_image(value: Json) -> str:
    image = to_text(value).strip()
    return image[len(IMAGE_PREFIX) :] if image.lower().startswith(IMAGE_PREFIX) else image


def _to_strings(value: Json) -> tuple[str, ...]:
    items = value if isinstance(value, list) else [] if value is None else [value]
    flat = [element for item in items for element in (item if isinstance(item, list) else [item])]
    return tuple(to_text(item) for item in flat if item not in (None, ""))


def _to_mapping(value: Json) -> Mapping[str, Json]:
    if value is None or value == "":
        return {}
    if not isinstance(value, dict):
        raise JobStepFailed("a container definition and its `env` and `credentials` must be mappings")
    return cast("Mapping[str, Json]", value)
