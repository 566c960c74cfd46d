# An advisory can be published while the code does not change, so this check runs every week.
name: Advisories

on:
  schedule:
    - cron: "23 5 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false

      # .ci/run fetches cargo-deny with it.
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: ${{ runner.temp }}/bin/micromamba
          init-shell: none

      # The project is not compiled, so the runner's own Rust toolchain is sufficient.
      - name: Check the dependencies
        run: PATH="$RUNNER_TEMP/bin:$PATH" .ci/run advisories
