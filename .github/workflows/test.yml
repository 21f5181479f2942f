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
          node-version: 20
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
