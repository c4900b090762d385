name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-latest
    outputs:
      steps: ${{ steps.list.outputs.steps }}
    steps:
      - uses: actions/checkout@v4
      - id: list
        shell: bash
        run: |
          steps=$(.ci/run -l | jq -cRn '[inputs]')
          echo "steps=$steps" >>"$GITHUB_OUTPUT"

  check:
    name: ${{ matrix.step }}
    needs: list
    runs-on: ubuntu-latest
    timeout-minutes: 120 # the longest limit in .ci/run, and time to install and build
    # The checks need Debian and root, and some mount file systems and create namespaces.
    container:
      image: golang:1.27-bookworm
      options: --privileged --init
    strategy:
      fail-fast: false
      matrix:
        step: ${{ fromJSON(needs.list.outputs.steps) }}
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the version comes from the tags, and the upgrade test builds an old commit
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Install Python
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          apt-get update -qq
          micromamba create --quiet --yes --prefix /opt/python --override-channels --channel conda-forge python=3.15
          ln -s /opt/python/bin/python3 /opt/python/bin/python3.15 /usr/local/bin
      - name: Build the Python versions of old clients
        if: matrix.step == 'interop'
        run: |
          apt-get install -qq libbz2-dev libffi-dev libssl-dev zlib1g-dev
          git clone --depth 1 https://github.com/pyenv/pyenv "$HOME/.pyenv"
          "$HOME/.pyenv/bin/pyenv" install 2.7.18 3.6.15
      - run: .ci/run full ${{ matrix.step }}
