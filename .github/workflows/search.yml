# What no commit waits for: new seeds and another turn each night, and all cases of the slow tests each week.
name: search

on:
  schedule:
    - cron: "17 2 * * *"
    - cron: "17 4 * * 6"
  workflow_dispatch:

permissions:
  contents: read

env:
  FLOWLOG_CI: "1"
  FLOWLOG_TEST_PATIENCE: "2"

jobs:
  new-seeds:
    if: github.event.schedule != '17 4 * * 6'
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: scripts/test --search 60
      - if: failure()
        uses: actions/upload-artifact@v6
        with:
          name: found-seeds
          path: tests/suite/found_seeds.txt

  another-turn:
    if: github.event.schedule != '17 4 * * 6'
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    env:
      FLOWLOG_TEST_TURN: ${{ github.run_number }}
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # The upgrade tests need the released commits.
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: mamba-org/setup-micromamba@v3
      - run: scripts/test --ci always upgrade first further slow

  all-slow-cases:
    if: github.event.schedule != '17 2 * * *'
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: mamba-org/setup-micromamba@v3
      - run: scripts/test-servers -m slow --hypothesis-profile=default
