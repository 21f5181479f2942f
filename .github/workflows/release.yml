# Publishes a release when a tag such as v0.2.0 is pushed. CONTRIBUTING.md lists the steps before that.
name: release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/test.yml

  build:
    strategy:
      matrix:
        include:
          - { target: x86_64-unknown-linux-gnu, machine: ubuntu-24.04, libc: "2_28" }
          - { target: aarch64-unknown-linux-gnu, machine: ubuntu-24.04-arm, libc: "2_28" }
          - { target: x86_64-unknown-linux-musl, machine: ubuntu-24.04, libc: musllinux_1_2 }
          - { target: aarch64-unknown-linux-musl, machine: ubuntu-24.04-arm, libc: musllinux_1_2 }
          - { target: aarch64-apple-darwin, machine: macos-15 }
          - { target: x86_64-apple-darwin, machine: macos-15-intel }
          - { target: x86_64-pc-windows-gnu, machine: ubuntu-24.04 }
    runs-on: ${{ matrix.machine }}
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: |
            3.14t
            3.11
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - run: rustup target add ${{ matrix.target }} && rustup component add llvm-tools
      - if: contains(matrix.target, 'windows')
        run: sudo apt-get update && sudo apt-get install --yes gcc-mingw-w64-x86-64-win32
      # Also installs the packages and runs small programs with them.
      - run: make dist TARGET=${{ matrix.target }}
      # Python without a GIL needs a wheel of its own. It gets the licences that `make dist` has put in python/.
      - uses: PyO3/maturin-action@v1
        if: ${{ !contains(matrix.target, 'windows') }}
        with:
          working-directory: python
          target: ${{ matrix.target }}
          manylinux: ${{ matrix.libc }}
          args: --release --interpreter python3.14t --out ../dist
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.target }}
          path: |
            dist/*.whl
            dist/*.tar.gz
            node/*.node
          if-no-files-found: error

  # Tests the packages for Windows, which were built on Linux.
  windows:
    needs: build
    runs-on: windows-2025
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
      - uses: actions/download-artifact@v5
        with:
          name: x86_64-pc-windows-gnu
      - run: python -m pip install --constraint scripts/requirements.txt dist/*.whl pytest
      - run: pytest python/tests/test_portable.py python/tests/test_behaviour.py
      - run: node --test node/test/behaviour.test.js
      - name: Link the C library with the compiler of Microsoft
        run: |
          mkdir prefix
          tar -xzf dist/*-windows-gnu.tar.gz --strip-components 1 -C prefix
          cmake -S tests/packages -B smoke "-DCMAKE_PREFIX_PATH=$PWD/prefix"
          cmake --build smoke --config Release --target shared
          PATH=$PWD/prefix/bin:$PATH smoke/Release/shared.exe
          prefix/bin/ringkeep.exe --version

  sources:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
      - run: make dist-sources
      - uses: actions/upload-artifact@v4
        with:
          name: sources
          # The pattern keeps the directory, so this file stays apart from the archives of the C library.
          path: dist/source*/*.tar.gz
          if-no-files-found: error

  publish:
    needs: [test, build, sources, windows]
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      contents: write
      # PyPI and npm accept packages from this workflow without a password.
      id-token: write
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - uses: actions/download-artifact@v5
        with:
          merge-multiple: true
      - run: node node/pack.js dist
      - run: scripts/registries dist
      - name: Check that the tag is the version, and that no platform is missing
        run: |
          ls dist
          test -f "dist/ringkeep-${GITHUB_REF_NAME#v}.tgz"
          test "$(find dist -name '*.tgz' | wc -l)" -eq 8
          test "$(find dist -name '*.whl' | wc -l)" -eq 13
          test "$(find dist -name '*.tar.gz' | wc -l)" -eq 7
          mkdir wheels
          mv dist/*.whl sources/*.tar.gz wheels
      - uses: pypa/gh-action-pypi-publish@release/v1
        with:
          packages-dir: wheels
          # If a step fails, this job can run again.
          skip-existing: true
      # The main package comes last, because it depends on the others.
      - run: |
          version=${GITHUB_REF_NAME#v}
          for package in dist/ringkeep-[a-z]*.tgz dist/ringkeep-[0-9]*.tgz; do
            name=$(basename "$package" "-$version.tgz")
            [ -n "$(npm view "$name@$version" version 2>/dev/null)" ] || npm publish "./$package" --access public
          done
      - run: |
          awk -v version="${GITHUB_REF_NAME#v}" '/^## / { found = $2 == version; next } found' CHANGELOG.md >notes.md
          gh release create "$GITHUB_REF_NAME" dist/*.tar.gz --verify-tag --notes-file notes.md
        env:
          GH_TOKEN: ${{ github.token }}
