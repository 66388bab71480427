# The step runs in a container, with its own `entrypoint` and `args`.
# needs: engine
on: push
jobs:
  a:
    runs-on: ubuntu-latest
    steps:
      - uses: docker://localhost/coterie-test:1
        id: it
        with: {entrypoint: /bin/sh, args: '-c "echo where=$PWD >>$GITHUB_OUTPUT"'}
      - run: test "${{ steps.it.outputs.where }}" = /github/workspace
