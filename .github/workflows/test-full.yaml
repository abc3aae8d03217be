# Each week and before a release: all stages of `make test-full`, each in a job of its own.
# This workflow is checked with actionlint, but has never run.
name: test-full

on:
  schedule:
    - cron: "43 2 * * 6"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

env:
  ARCH: x86-64-v3 # a cached build may run on another CPU
  TEST_ALL: "1" # whatever has passed before; test-fuzz then takes all packages

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      stages: ${{ steps.list.outputs.stages }}
    steps:
      - uses: actions/checkout@v7
      - id: list
        shell: bash
        run: |
          stages=$(make -s test-full-stages | jq --raw-input . | jq --slurp --compact-output .)
          echo "stages=$stages" >>"$GITHUB_OUTPUT"

  stage:
    needs: list
    runs-on: ubuntu-24.04
    container:
      image: golang:1.27-trixie
      options: --privileged --init --shm-size 2g # tests make namespaces, mount disks and kill processes
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        stage: ${{ fromJSON(needs.list.outputs.stages) }}
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # earlier releases are built from the history
      - uses: ./.github/actions/prepare
        with:
          cache: full
      - uses: mamba-org/setup-micromamba@v3 # for Ollama, PowerShell, Helm and Open WebUI's Python
      - run: pip install 'cmake>=4.4'
      - run: tools/test/run.sh test-full test-tools "$STAGE"
        env:
          STAGE: ${{ matrix.stage }}
      - uses: actions/upload-artifact@v7
        if: failure()
        with:
          name: logs-${{ strategy.job-index }}
          path: build/logs
