# Runs .ci/run for every change, and each part of .ci/nightly once a day or on request.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
    inputs:
      parts:
        description: Parts of .ci/nightly, separated by spaces. The default is all of them.
      seed:
        description: The seed. The default is a random one.

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  gate:
    if: github.event_name == 'push' || github.event_name == 'pull_request'
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          check-latest: true
      - run: .ci/run

  vulnerabilities:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          check-latest: true # the check includes the standard library
      - run: make vulncheck

  parts:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v5
      - id: list
        env:
          PARTS: ${{ inputs.parts }}
        run: |
          read -ra parts <<<"$PARTS"
          names=$(.ci/nightly --list "${parts[@]}" | jq -Rnc '[inputs]')
          echo "names=$names" >>"$GITHUB_OUTPUT"

  nightly:
    needs: parts
    runs-on: ubuntu-24.04
    timeout-minutes: 330 # .ci/nightly stops a part earlier, so that its result and its log are kept
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.parts.outputs.names) }}
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # test-upgrade builds an earlier commit
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          check-latest: true
          cache: false # root has its own caches
      - name: Free disk space for the soak test
        if: matrix.part == 'soak'
        run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
      - name: Run as root, which disk faults and network namespaces need
        env:
          PART: ${{ matrix.part }}
          SEED: ${{ inputs.seed }}
        run: sudo env "PATH=$PATH" "SEED=$SEED" .ci/nightly "$PART"
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.part }}
          path: |
            bin/nightly
            **/testdata/fuzz
