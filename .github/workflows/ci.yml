# All checks are in .ci/run, so that they are the same here and on a contributor's machine.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

# A new push to a pull request cancels the run of the previous push.
concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  ci:
    name: ${{ matrix.steps }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        steps:
          - fmt shell python workflow deny rules
          - clippy doc planted
          - test ansible
          - slow
          - seeds models
          - nemesis operations
          - manifests http surface packages kubernetes
          - instructions cost

    # The checks fetch etcd from a Debian mirror, and create network namespaces and mounts as root.
    # The test clusters keep their data and programs in /dev/shm. scripts/instructions has baselines
    # for exactly this compiler.
    container:
      image: rust:1.100.1-bookworm
      options: --privileged --init --tmpfs /dev/shm:rw,exec,size=6g

    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false

      # .ci/run fetches tools with it.
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none

      # For the checks of the dashboards and of HTTP clients.
      - uses: actions/setup-node@v7
        with:
          node-version: 26

      # As root it installs what the tests need, and fails if a test is skipped. The checkout
      # belongs to the runner's account, so git must be told to trust it.
      - name: Run .ci/run
        shell: bash
        run: |
          git config --system --add safe.directory '*'
          .ci/run ${{ matrix.steps }}
