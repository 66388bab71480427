# Outputs are passed to dependent jobs; outputs that contain a secret are omitted.
on: push
jobs:
  a:
    runs-on: ubuntu-latest
    outputs: {x: "${{ steps.s.outputs.x }}", secret: "${{ steps.s.outputs.secret }}"}
    steps: [{id: s, run: "echo x=1 >>$GITHUB_OUTPUT; echo '::add-mask::hush-hush'; echo secret=hush-hush >>$GITHUB_OUTPUT"}]
  b:
    needs: a
    runs-on: ubuntu-latest
    steps: [{run: "[ '${{ needs.a.outputs.x }},${{ needs.a.outputs.secret }}' = 1, ]"}]
