# Runs the checks that are too long for each change. Each part has a job, because a job ends after six hours.
name: Release check

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  parts:
    runs-on: ubuntu-24.04
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v4
      - id: list
        run: python3 -c 'import json; from tools.release_check import PARTS; print("names=" + json.dumps([*PARTS]))' >> "$GITHUB_OUTPUT"

  run:
    needs: parts
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.parts.outputs.names) }}
    # No container: the tests mount disks and make network namespaces. The image has Node.js, Maven, Java 17 and Cargo.
    # The part `scale` needs 52 GB of disk. If that machine lacks them, the repository's variable names a larger one.
    runs-on: ${{ vars.RELEASE_CHECK_RUNNER || 'ubuntu-24.04' }}
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v4
        with:
          # Tests run earlier releases from the history.
          fetch-depth: 0
      - uses: actions/setup-go@v5
        with:
          go-version: "1.26"
          cache: false
      - uses: mamba-org/setup-micromamba@v2
      - run: sudo apt-get update && sudo apt-get install --yes btrfs-progs buildah debian-archive-keyring faketime mmdebstrap python3-dev python3-venv valgrind xfsprogs
      - name: Free disk space for the run with 10 GB
        run: sudo rm -rf /usr/local/lib/android /usr/local/.ghcup /usr/share/dotnet /usr/share/swift
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" make release-check ARGS=${{ matrix.part }}
        timeout-minutes: 225
      - if: always()
        run: .venv/bin/python tools/release_check.py --table | grep -v '| not run |' >> "$GITHUB_STEP_SUMMARY"
      - if: always()
        uses: actions/upload-artifact@v4
        with:
          name: logs-${{ matrix.part }}
          path: |
            build/release-check
            build/mishaps
            .fuzz/crashes
          include-hidden-files: true
