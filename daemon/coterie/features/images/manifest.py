"""The blob that describes an image for one architecture."""

from typing import Annotated, Final

from pydantic import BaseModel, Field

LAYERS_MAX: Final = 128
MANIFEST_BYTES_MAX: Final = 128 * 1024

Layers = Annotated[
    list[Annotated[str, Field(pattern=r"^baf[a-z2-7]{56}$")]], Field(min_length=1, max_length=LAYERS_MAX)
]
Variables = dict[Annotated[str, Field(pattern=r"^[^=\x00]+$")], Annotated[str, Field(pattern=r"^[^\x00]*$")]]


class Manifest(BaseModel):
    """The image's environment variables, and the CIDs of its gzipped layers, lowest first."""

    env: Variables
    layers: Layers
