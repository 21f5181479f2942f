# Runs all tests and checks for each change, and before a release.
name: test
on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      # Installs the linters, SeaweedFS and the runtimes below.
      - uses: mamba-org/setup-micromamba@v2
      - run: make lint
      # Tests of networks, full disks and system packages need root.
      - run: sudo --preserve-env env "PATH=$PATH" make test-all

  runtimes:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - uses: mamba-org/setup-micromamba@v2
      - run: make build
      - run: scripts/runtimes

  # Builds from the sources with the compiler of the system, as a user would.
  native:
    strategy:
      fail-fast: false
      matrix:
        machine: [windows-2025, macos-15]
    runs-on: ${{ matrix.machine }}
    defaults:
      run:
        shell: bash
    env:
      PYTHONUTF8: "1"
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - run: cargo test -p ringkeep-platform -p ringkeep-crash -p ringkeep-behaviour
      - run: python -m pip install --constraint scripts/requirements.txt ./python pytest
      - run: pytest python/tests/test_portable.py python/tests/test_behaviour.py
      - run: node node/build.js
      - run: node --test node/test/behaviour.test.js
