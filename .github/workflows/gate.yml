# Runs the gate, which every change must pass. docs/internals/testing.md describes its steps.
name: gate

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

# A push to a pull request cancels the run for its previous commit.
concurrency:
  group: gate-${{ github.event.pull_request.number || github.sha }}
  cancel-in-progress: true

defaults:
  run:
    shell: bash

env:
  QUOIN_CACHE: /var/cache/quoin
  RUSTUP_TOOLCHAIN: 1.100.1

jobs:
  gate:
    # The tests of the v2 API compare with etcd 3.4, which this Ubuntu release packages.
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false

      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt

      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false

      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version

      - uses: actions/setup-node@v6
        with:
          node-version: "26"

      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: "25"

      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
          post-cleanup: none

      # `.ci/run` installs Ubuntu's etcd package, which would start a server.
      - name: Prepare the machine
        run: |
          sudo systemctl mask etcd.service
          sudo install -d -o "$USER" "$QUOIN_CACHE"

      # The programs that the tests install, such as the etcd releases that Go builds.
      - uses: actions/cache@v5
        with:
          path: ${{ env.QUOIN_CACHE }}/test-programs
          key: test-programs-${{ hashFiles('tests/*/*/go.sum', 'tests/*/*/packages.txt', 'tests/*/*/requirements.txt') }}
          restore-keys: test-programs-

      # The tests need root for their network namespaces and mounts.
      - name: Run the gate
        run: |
          sudo --preserve-env=QUOIN_CACHE,RUSTUP_TOOLCHAIN \
            env "PATH=$PATH" "RUSTUP_HOME=$HOME/.rustup" .ci/run

      - name: Let the cache action read the programs
        run: sudo chown -R "$USER" "$QUOIN_CACHE/test-programs"
