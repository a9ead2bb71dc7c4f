# Runs the short end-to-end tests with the older images of CouchDB. A release does not wait for them.
name: Older CouchDB
on:
  push:
    branches: [main]
  pull_request:
    paths-ignore: ["**.md"]
permissions:
  contents: read
concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true
jobs:
  short:
    name: CouchDB ${{ matrix.couchdb }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        couchdb: [3.3.3, 3.4.3]
    env:
      E2E_COUCHDB_IMAGE: docker.io/library/couchdb:${{ matrix.couchdb }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version: "3.13"
      - run: pip install --quiet nox
      - run: nox --session dist -- -m "e2e and in_ci"
