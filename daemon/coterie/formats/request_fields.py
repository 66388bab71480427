"""Field types that the request bodies of the engine and of the cluster share."""

from typing import Annotated, Final

from pydantic import Field

PRIORITY_MAX: Final = 1000.0

Priority = Annotated[float, Field(ge=0.0, le=PRIORITY_MAX, allow_inf_nan=False)]
ShortString = Annotated[str, Field(max_length=256)]

OPTIONAL: Final = Field(json_schema_extra={"default": {}})
"""Marks a mapping as optional in the OpenAPI schema."""
