# Step variables override job variables, which override workflow variables; the `env` context contains only these.
on: push
env: {A: workflow, B: workflow, C: workflow}
jobs:
  a:
    runs-on: ubuntu-latest
    env: {B: job, C: "job ${{ github.event_name }}"}
    steps: [{env: {C: step}, run: "[ \"$A $B $C ${{ env.C }}\" = 'workflow job step step' ]"}, {run: "[ '${{ env.C }}${{ env.PATH }}' = 'job push' ]"}]
