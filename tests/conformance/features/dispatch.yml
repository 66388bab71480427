# workflow_dispatch inputs have types and defaults; `inputs` preserves booleans, github.event.inputs has strings.
# event: workflow_dispatch
on:
  workflow_dispatch:
    inputs: {ok: {type: boolean, default: false}, kind: {type: choice, options: [a, b]}, n: {type: number, default: 2}}
jobs:
  a:
    runs-on: ubuntu-latest
    steps: [{if: "!inputs.ok && github.event.inputs.ok", run: touch $DIR/1}, {run: "[ -e $DIR/1 ] && [ '${{ inputs.kind }},${{ inputs.n }}' = a,2 ]"}]
