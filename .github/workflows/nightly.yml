# Each night, runs all tests, and searches for new faults with new seeds.
name: Nightly
on:
  schedule:
    - cron: "43 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  nightly:
    name: ${{ matrix.command }}
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    strategy:
      fail-fast: false
      matrix:
        command:
          - .ci/run --all
          - python -m tests.support.search --minutes 120
          - python -m tests.support.search --minutes 120 -m "random and real" -n 3
    env:
      COMMAND: ${{ matrix.command }}
      PYTEST_ADDOPTS: --require-real-nodes
      TEST_SHELL: zsh # the other workflows paste into bash on real nodes and clusters
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
          fetch-depth: 0 # one journey upgrades from an earlier commit
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version: "3.13"
      - name: Allow the network namespaces of some tests
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: .ci/install-zsh
      - run: pip install --quiet '.[test]' ./sandbox
      - run: bash -c "$COMMAND"
