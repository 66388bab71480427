# The job's steps run in a dedicated container.
# needs: engine
on: push
jobs:
  a:
    runs-on: ubuntu-latest
    container: {image: "localhost/coterie-test:1", env: {OWN: value}}
    steps:
      - run: test "$OWN" = value && test "$GITHUB_WORKSPACE" = /__w/thing/thing && test "$HOME" = /github/home
