"""`docker buildx build` on Podman's builder, for steps and for the built-in docker/build-push-action."""
