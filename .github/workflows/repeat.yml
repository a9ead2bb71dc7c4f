# Runs the slow tests ten times on a busy machine to find tests that fail only sometimes.
# Each part and round is a job of its own: all parts together take two hours on two idle cores.
name: Slow tests under load
on:
  schedule:
    - cron: "17 1 * * 6"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  repeat:
    name: ${{ matrix.part }}, round ${{ matrix.round }}
    runs-on: ubuntu-24.04
    timeout-minutes: 240 # on two cores: real 25 minutes, simulated 50, moves 35 to over 60
    strategy:
      fail-fast: false
      max-parallel: 5
      matrix:
        part: [simulated, real, moves]
        round: [1, 2, 3, 4, 5, 6, 7, 8, 9, 10]
    env:
      PART: ${{ matrix.part }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version: "3.13"
      - run: |
          .ci/install-zsh
          python3 -m venv .venv
          .venv/bin/pip install --quiet '.[dev]' ./sandbox
          for _ in 1 2; do yes >/dev/null & done # half of the runner's four cores
          .venv/bin/nox --no-venv --session "slow($PART)"
