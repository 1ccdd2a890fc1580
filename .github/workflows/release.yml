# Runs CI on a tag, builds and tests its packages, and attaches them to the repository's release. No registry gets them.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  version:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - name: The package and the changelog have the tag's version
        run: |
          grep --fixed-strings --line-regexp "__version__ = \"${GITHUB_REF_NAME#v}\"" src/meteora/__init__.py
          grep --fixed-strings "## ${GITHUB_REF_NAME#v} (" CHANGELOG.md

  ci:
    needs: version
    uses: ./.github/workflows/ci.yml

  wheel:
    needs: version
    strategy:
      fail-fast: false
      matrix:
        machine: [ubuntu-24.04, ubuntu-24.04-arm]
        python: ["3.11", "3.12", "3.13", "3.14"]
    runs-on: ${{ matrix.machine }}
    container: python:${{ matrix.python }}-bookworm
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
        with:
          # Tests run earlier releases from the history.
          fetch-depth: 0
      # The container's user does not own the checkout.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # Go builds the etcd that tests compare with.
      - uses: actions/setup-go@v5
        with:
          go-version: "1.26"
          cache-dependency-path: tests/foreign/etcd/3.7/go.sum
      - run: make dist test-dist ETCD=3.7
      - uses: actions/upload-artifact@v4
        with:
          name: wheel-${{ matrix.python }}-${{ matrix.machine }}
          path: dist/*manylinux*.whl
          if-no-files-found: error
      # All jobs build the same three files.
      - if: strategy.job-index == 0
        uses: actions/upload-artifact@v4
        with:
          name: source
          path: |
            dist/*.tar.gz
            dist/*-none-any.whl
          if-no-files-found: error

  image:
    needs: version
    strategy:
      fail-fast: false
      matrix:
        machine: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.machine }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - run: docker build --build-arg "VERSION=${GITHUB_REF_NAME#v}" --build-arg "REVISION=$GITHUB_SHA" --tag meteorakvs/meteora .
      - name: The image's node becomes healthy, and serves
        run: |
          docker run --pull never --detach --name meteora --read-only --cap-drop ALL meteorakvs/meteora
          timeout 120 sh -c 'until [ "$(docker inspect --format "{{.State.Health.Status}}" meteora)" = healthy ]; do sleep 1; done'
          docker exec meteora meteora put greeting hello
          [ "$(docker exec meteora meteora get greeting)" = hello ]
          docker stop -t 30 meteora
          [ "$(docker inspect --format "{{.State.ExitCode}}" meteora)" = 0 ]
      - if: failure()
        run: docker logs meteora

  release:
    needs: [ci, wheel, image]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          path: dist
          merge-multiple: true
      - name: Take the notes from the changelog
        run: awk -v version="${GITHUB_REF_NAME#v}" '$1 == "##" { inside = $2 == version; next } inside' CHANGELOG.md > notes.md
      - run: gh release create "$GITHUB_REF_NAME" dist/* --verify-tag --title "Meteora ${GITHUB_REF_NAME#v}" --notes-file notes.md
        env:
          GH_TOKEN: ${{ github.token }}
