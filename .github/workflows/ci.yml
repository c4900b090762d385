name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  check:
    name: ${{ matrix.steps }}
    runs-on: ubuntu-latest
    timeout-minutes: 60
    # The checks need Debian and root, and the step "packages" mounts file systems.
    container:
      image: golang:1.26-bookworm
      options: --privileged --init
    strategy:
      fail-fast: false
      matrix:
        steps:
          - build lint unit
          - interop
          - zeo5 etcd histories kills soak
          - race
          - quickstart packages
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the version comes from the tags, and the upgrade test builds an old commit
      - name: Install Python
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          apt-get update -qq
          apt-get install -qq python3-venv python3-dev
      - name: Build the Python versions of old clients
        if: matrix.steps == 'interop'
        run: |
          apt-get install -qq libbz2-dev libffi-dev libssl-dev zlib1g-dev
          git clone --depth 1 https://github.com/pyenv/pyenv "$HOME/.pyenv"
          "$HOME/.pyenv/bin/pyenv" install 2.7.18 3.6.15
      - run: make check STEPS="${{ matrix.steps }}"
