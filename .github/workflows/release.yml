# A tag such as v1.2.3 publishes the wheels, the images and the charts if all tests pass, with provenance, a bill of
# materials and signatures. The release notes come from CHANGELOG.md. A fork publishes under its own owner.
name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: false
env:
  COUCHDB_VERSION: 3.5.2.1
jobs:
  e2e:
    name: End to end
    uses: ./.github/workflows/e2e.yml
    permissions:
      contents: read

  wheel:
    name: Build the wheels
    runs-on: ubuntu-24.04
    timeout-minutes: 360 # GitHub's limit. On two cores, .ci/run takes 38 to 53 minutes, and `nox --tags release` 155
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version: "3.13"
      - run: .ci/run # builds dist/python, and tests it on a cluster
      - run: .nox/tools/bin/nox --tags release
      - name: The tag matches the version
        run: |
          test -f "dist/python/couchdiscover-${GITHUB_REF_NAME#v}-py3-none-any.whl"
          test -f "dist/python/couchdiscover_sandbox-${GITHUB_REF_NAME#v}-py3-none-any.whl"
      - name: Release notes
        run: .ci/notes "${GITHUB_REF_NAME#v}" >notes.md
      - name: Bill of materials and licences of the dependencies
        run: |
          python3 -m venv .dependencies
          .dependencies/bin/pip install --quiet --require-hashes --requirement requirements.txt
          .dependencies/bin/pip install --quiet --no-deps dist/python/couchdiscover-*.whl
          .dependencies/bin/pip uninstall --quiet --yes pip setuptools
          python3 -m venv .build
          .build/bin/pip install --quiet cyclonedx-bom pip-licenses
          .build/bin/cyclonedx-py environment --output-reproducible --output-file sbom.cdx.json .dependencies
          .build/bin/pip-licenses --python .dependencies/bin/python --format markdown --with-urls \
            --output-file licences.md
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: dist
          path: dist/python/
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: papers
          path: |
            notes.md
            sbom.cdx.json
            licences.md

  pypi:
    name: Publish the wheels
    needs: [e2e, wheel]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    environment:
      name: pypi
      url: https://pypi.org/project/couchdiscover/
    permissions:
      id-token: write # trusted publishing needs no stored password
      attestations: write
      contents: read
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: dist
          path: dist/
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: papers
          path: papers/
      - uses: actions/attest-build-provenance@a2bbfa25375fe432b6a289bc6b6cd05ecd0c4c32 # v4.1.0
        with:
          subject-path: dist/*
      - uses: actions/attest-sbom@c604332985a26aa8cf1bdc465b92731239ec6b9e # v4.1.0
        with:
          subject-path: dist/couchdiscover-*.whl
          sbom-path: papers/sbom.cdx.json
      - uses: pypa/gh-action-pypi-publish@ed0c53931b1dc9bd32cbe73a98c7f6766f8a527e # v1.13.0

  image:
    name: Publish the images
    needs: [e2e, wheel]
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    environment: ghcr
    permissions:
      contents: read
      packages: write
      id-token: write
      attestations: write
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: docker/setup-qemu-action@96fe6ef7f33517b61c61be40b68a1882f3264fb8 # v4.2.0
      - uses: docker/setup-buildx-action@37fe631027851001ddb9b187196cc803df7f5f0e # v4.3.0
      - uses: docker/login-action@4907a6ddec9925e35a0a9e82d7399ccc52663121 # v4.1.0
        with:
          registry: ghcr.io
          username: ${{ github.actor }}
          password: ${{ github.token }}
      - name: Version
        id: version
        run: echo "version=${GITHUB_REF_NAME#v}" >>"$GITHUB_OUTPUT"
      - name: couchdiscover
        id: couchdiscover
        uses: docker/build-push-action@53b7df96c91f9c12dcc8a07bcb9ccacbed38856a # v7.3.0
        with:
          context: .
          file: Containerfile
          platforms: linux/amd64,linux/arm64
          push: true
          provenance: mode=max
          sbom: true
          build-args: |
            VERSION=${{ steps.version.outputs.version }}
            REVISION=${{ github.sha }}
          tags: ghcr.io/${{ github.repository_owner }}/couchdiscover:${{ steps.version.outputs.version }}
      - name: CouchDB with couchdiscover
        id: couchdb
        uses: docker/build-push-action@53b7df96c91f9c12dcc8a07bcb9ccacbed38856a # v7.3.0
        with:
          context: .
          file: Containerfile
          target: couchdb
          platforms: linux/amd64,linux/arm64
          push: true
          provenance: mode=max
          sbom: true
          build-args: |
            COUCHDB=docker.io/library/couchdb:${{ env.COUCHDB_VERSION }}
            VERSION=${{ steps.version.outputs.version }}
            REVISION=${{ github.sha }}
          tags: ghcr.io/${{ github.repository_owner }}/couchdb:${{ steps.version.outputs.version }}-couchdb${{ env.COUCHDB_VERSION }}
      - uses: actions/attest-build-provenance@a2bbfa25375fe432b6a289bc6b6cd05ecd0c4c32 # v4.1.0
        with:
          subject-name: ghcr.io/${{ github.repository_owner }}/couchdiscover
          subject-digest: ${{ steps.couchdiscover.outputs.digest }}
          push-to-registry: true
      - uses: actions/attest-build-provenance@a2bbfa25375fe432b6a289bc6b6cd05ecd0c4c32 # v4.1.0
        with:
          subject-name: ghcr.io/${{ github.repository_owner }}/couchdb
          subject-digest: ${{ steps.couchdb.outputs.digest }}
          push-to-registry: true
      - uses: sigstore/cosign-installer@6f9f17788090df1f26f669e9d70d6ae9567deba6 # v4.1.2
      - name: Sign the images
        env: # digests, because tags can change
          OWNER: ${{ github.repository_owner }}
          COUCHDISCOVER: ${{ steps.couchdiscover.outputs.digest }}
          COUCHDB: ${{ steps.couchdb.outputs.digest }}
        run: |
          cosign sign --yes --recursive "ghcr.io/$OWNER/couchdiscover@$COUCHDISCOVER"
          cosign sign --yes --recursive "ghcr.io/$OWNER/couchdb@$COUCHDB"

  chart:
    name: Publish the charts
    needs: [image]
    runs-on: ubuntu-24.04 # it has Helm
    timeout-minutes: 10
    environment: ghcr
    permissions:
      contents: read
      packages: write
      id-token: write
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: docker/login-action@4907a6ddec9925e35a0a9e82d7399ccc52663121 # v4.1.0
        with: # Helm and cosign use Docker's login
          registry: ghcr.io
          username: ${{ github.actor }}
          password: ${{ github.token }}
      - uses: sigstore/cosign-installer@6f9f17788090df1f26f669e9d70d6ae9567deba6 # v4.1.2
      - name: Package, push and sign
        env:
          OWNER: ${{ github.repository_owner }}
        run: |
          sed -i "s|ghcr.io/couchdiscover/|ghcr.io/$OWNER/|" charts/couchdiscover/values.yaml
          for chart in couchdiscover couchdb-cluster; do
            helm package "charts/$chart"
            helm push "$chart-${GITHUB_REF_NAME#v}.tgz" "oci://ghcr.io/$OWNER/charts" >pushed 2>&1 || { cat pushed; exit 1; }
            cosign sign --yes "ghcr.io/$OWNER/charts/$chart@$(sed -n 's/^Digest: //p' pushed)"
          done

  release:
    name: Create the release
    needs: [pypi, image, chart]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write # to create the release
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          path: all/
      - name: Release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          gh release create "$GITHUB_REF_NAME" --verify-tag --title "couchdiscover ${GITHUB_REF_NAME#v}" \
            --notes-file all/papers/notes.md all/dist/* all/papers/sbom.cdx.json all/papers/licences.md
