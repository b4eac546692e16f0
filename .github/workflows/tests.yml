name: tests

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: tests-${{ github.ref }}
  cancel-in-progress: true

env:
  FLOWLOG_TEST_PATIENCE: "2"

jobs:
  suite:
    strategy:
      fail-fast: false
      matrix:
        suite: [quick, check, always, upgrade, first, browser, wheel, native, further, slow]
    runs-on: ubuntu-24.04
    timeout-minutes: 90 # A suite that is named has no deadline.
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # The upgrade tests need the released commits.
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: mamba-org/setup-micromamba@v3
      - run: scripts/test --ci ${{ matrix.suite }}

  other-platforms:
    strategy:
      fail-fast: false
      matrix:
        # The locked cryptography has no wheel for macOS on Intel.
        runner: [ubuntu-24.04-arm, macos-15]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: scripts/test
        env:
          FLOWLOG_CI: "1"
