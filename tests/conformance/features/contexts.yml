# The github, runner, job and strategy contexts, and the default environment variables.
on: push
jobs:
  a:
    runs-on: ubuntu-latest
    steps:
      - run: |
          [ '${{ github.repository }},${{ github.repository_owner }},${{ github.event_name }}' = ann/thing,ann,push ]
          [ '${{ github.sha }}' = $GITHUB_SHA ] && [ '${{ github.ref }}' = $GITHUB_REF ] && [ $GITHUB_REF_TYPE = branch ]
          [ '${{ runner.os }},${{ job.status }},${{ strategy.job-total }}' = Linux,success,1 ]
          [ -d $RUNNER_TEMP ] && [ -d $RUNNER_TOOL_CACHE ] && [ $PWD = $GITHUB_WORKSPACE ] && [ $CI = true ]
          [ ../${GITHUB_REPOSITORY#*/} -ef . ]
