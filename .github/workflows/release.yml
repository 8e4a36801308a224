# Builds and tests a release from a tag, and attaches it to a draft release.
# docs/internals/releasing.md describes the steps and the settings.
name: release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

env:
  RUSTUP_TOOLCHAIN: 1.100.1
  ZIG_VERSION: 0.17.1
  ZIGBUILD_VERSION: 0.25.1

jobs:
  advisories:
    uses: ./.github/workflows/advisories.yml

  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false

      - name: Install the tools
        run: |
          sudo apt-get update
          sudo apt-get install --yes debian-archive-keyring jq qemu-user-static skopeo
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component llvm-tools \
            --target x86_64-unknown-linux-musl,aarch64-unknown-linux-musl
          python3 -m venv "$RUNNER_TEMP/tools"
          "$RUNNER_TEMP/tools/bin/pip" install \
            "ziglang==$ZIG_VERSION" "cargo-zigbuild==$ZIGBUILD_VERSION"
          echo "$RUNNER_TEMP/tools/bin" >> "$GITHUB_PATH"
          echo "$RUNNER_TEMP"/tools/lib/python3*/site-packages/ziglang >> "$GITHUB_PATH"

      - name: Compare the tag with the workspace version
        run: |
          version=$(cargo metadata --no-deps --format-version=1 |
            jq -r '.packages[] | select(.name == "quoin-server") | .version')
          if [[ $GITHUB_REF_NAME != "v$version" ]]; then
            echo "the tag is $GITHUB_REF_NAME, but the workspace version is $version" >&2
            exit 1
          fi

      - run: cargo xtask dist

      - run: sudo .ci/check-release target/dist-release

      - uses: actions/upload-artifact@v6
        with:
          name: linux
          path: target/dist-release/
          compression-level: 0
          if-no-files-found: error

  macos:
    strategy:
      matrix:
        include:
          - { architecture: arm64, runner: macos-15 }
          - { architecture: amd64, runner: macos-15-intel }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    env:
      MACOSX_DEPLOYMENT_TARGET: "11.0"
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false

      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal

      - run: cargo test --locked --package quoin-platform

      - name: Build
        run: |
          QUOIN_GIT_SHA=$(git rev-parse --short=12 HEAD) \
            cargo build --locked --profile dist --package quoin-multicall

      - name: Put, restart and get
        run: |
          target/dist/quoin link
          .ci/smoke-restart target/dist

      - uses: actions/upload-artifact@v6
        with:
          name: macos-${{ matrix.architecture }}
          path: target/dist/quoin
          if-no-files-found: error

  package:
    needs: [build, macos]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false

      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal

      - uses: actions/download-artifact@v7
        with:
          path: artifacts

      - name: Add the macOS tarballs
        run: |
          for architecture in amd64 arm64; do
            .ci/package-macos "$architecture" "artifacts/macos-$architecture/quoin" artifacts/linux
          done

      - uses: actions/upload-artifact@v6
        with:
          name: release
          path: artifacts/linux/
          compression-level: 0
          if-no-files-found: error

  draft:
    needs: [advisories, package]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          name: release

      - name: Create a draft release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          sha256sum --check SHA256SUMS
          flags=(--draft --verify-tag --title "quoin $GITHUB_REF_NAME")
          if [[ $GITHUB_REF_NAME == *-* ]]; then
            flags+=(--prerelease)
          fi
          gh release create "$GITHUB_REF_NAME" "${flags[@]}" \
            --notes "CHANGELOG.md lists the changes and the upgrade steps." ./*
