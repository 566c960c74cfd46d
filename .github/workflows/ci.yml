# All checks are in .ci/run, so that they are the same here and on a contributor's machine.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

# A new push to a pull request ends the run of the one before.
concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false

      # The first release of that version: scripts/instructions has records for one compiler.
      - name: Install the Rust that Cargo.toml names
        run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
          [[ $version == *.*.* ]] || version+=.0
          rustup toolchain install "$version" --profile minimal --component clippy,rustfmt
          rustup default "$version"

      # .ci/run fetches tools with it.
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: ${{ runner.temp }}/bin/micromamba
          init-shell: none

      # As root it installs what the tests need, and fails if a test is skipped. Some tests run the
      # programs under other accounts, which must be able to reach the checkout.
      - name: Run .ci/run
        run: |
          chmod o+x "$HOME"
          sudo env "PATH=$RUNNER_TEMP/bin:$PATH" "RUSTUP_HOME=$(rustup show home)" .ci/run

      - name: Keep the logs of a failed run
        if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: logs
          path: target/ci
          if-no-files-found: ignore
