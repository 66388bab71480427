# docs/contributing/tests.md lists what the machine needs.
name: Test

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:
    inputs:
      pytest-options:
        description: Options that select tests, such as `-k sandbox`
        default: ""

permissions:
  contents: read

concurrency:
  group: test-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ${{ vars.TEST_RUNNER || 'ubuntu-latest' }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: .ci/job ${PYTEST_ADDOPTS:+check}
        env:
          PYTEST_ADDOPTS: ${{ inputs.pytest-options }}
          CONFORMANCE_DIR: ${{ vars.CONFORMANCE_DIR }}
