# Each night, runs all tests, searches for new faults with new seeds, and looks for a new release of CouchDB.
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
  latest-couchdb:
    name: The table of releases, with CouchDB's latest image
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      # The tests run inside the image, because its release needs the image's libraries. The tag is not pinned, since
      # this job exists to notice a new release.
      - run: |
          docker run --rm --init --volume "$PWD:/source:ro" --env COUCHDB_HOME=/opt/couchdb \
            --entrypoint bash docker.io/library/couchdb:latest -c "$SCRIPT"
        env:
          SCRIPT: |
            set -eu
            apt-get update -qq
            apt-get install -qq --yes --no-install-recommends python3-venv
            cp -r /source /tmp/source
            cd /tmp/source
            python3 -m venv .venv
            .venv/bin/pip install --quiet '.[test]' ./sandbox
            .venv/bin/pytest tests/releases -m real -n 2
