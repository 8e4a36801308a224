# Checks the dependencies for security advisories and yanked versions. The result can change
# without a commit, so this runs on a schedule and before a release, and is not part of `.ci/run`.
name: advisories

on:
  schedule:
    - cron: "17 5 * * *"
  pull_request:
    paths: [Cargo.lock, deny.toml]
  workflow_call:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false

      - name: Install cargo-deny
        run: |
          python3 -m venv "$RUNNER_TEMP/tools"
          "$RUNNER_TEMP/tools/bin/pip" install --require-hashes -r .ci/cargo-deny.txt
          echo "$RUNNER_TEMP/tools/bin" >> "$GITHUB_PATH"

      - run: cargo-deny --locked check advisories
