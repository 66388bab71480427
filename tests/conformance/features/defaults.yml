# Shell and working directory of `run` steps: the step overrides the job, which overrides the workflow.
on: push
defaults: {run: {working-directory: /usr}}
jobs:
  a:
    runs-on: ubuntu-latest
    defaults: {run: {shell: sh}}
    steps: [{run: '[ -z "$BASH" ] && [ $PWD = /usr ]'}, {run: "[ -n \"$BASH\" ] && [ $PWD = /tmp ]", shell: bash, working-directory: /tmp}]
