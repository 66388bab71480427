# docs/contributing/tests.md lists what the machine needs.
name: Nightly

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:
    inputs:
      minutes:
        description: The time budget in minutes, up to 300
        default: "240"

permissions:
  contents: read

concurrency:
  group: nightly

jobs:
  nightly:
    runs-on: ${{ vars.TEST_RUNNER || 'ubuntu-latest' }}
    timeout-minutes: 330
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: .ci/job nightly
        env:
          MINUTES: ${{ inputs.minutes || 240 }}
          CONFORMANCE_DIR: ${{ vars.CONFORMANCE_DIR }}
