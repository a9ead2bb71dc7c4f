# Runs the slow tests ten times on a busy machine to find tests that fail only sometimes.
name: Slow tests under load
on:
  schedule:
    - cron: "17 1 * * 6"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  repeat:
    name: All slow tests ten times
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version: "3.13"
      - run: |
          python3 -m venv .venv
          .venv/bin/pip install --quiet '.[dev]' ./sandbox
          for _ in 1 2 3 4; do yes >/dev/null & done
          failed=0
          for _ in 1 2 3 4 5 6 7 8 9 10; do .venv/bin/pytest -m slow || failed=1; done
          exit "$failed"
