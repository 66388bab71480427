"""Images in which the jobs with a label run on every machine. See docs/guides/images.md.

`command` obtains an image (`sources`, `archives`) and uploads its layers. `service` records it in the clock, and each
machine's `provider` fetches and unpacks it. The sandbox on an image is part of the runner: `runner/job_images/`.
"""

from coterie.features import Command, Feature

FEATURE = Feature(
    install="install:install",
    commands=(Command("image", "command:image", "Run jobs in the same image on every machine.", "Workflows"),),
)
