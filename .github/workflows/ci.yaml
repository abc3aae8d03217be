# `make test` and `make ci`, for each change and before a release.
# This workflow is checked with actionlint, but has never run.
name: ci

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

env:
  ARCH: x86-64-v3 # a cached build may run on another CPU

jobs:
  test:
    name: make test, without root or .git
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
          check-latest: true
      - run: rm -rf .git
      - run: make test

  ci:
    runs-on: ubuntu-24.04
    container:
      image: golang:1.27-trixie
      options: --privileged --init --shm-size 2g # tests make namespaces, mount disks and kill processes
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        group: [lint, go, e2e]
    steps:
      - uses: actions/checkout@v7
      - uses: ./.github/actions/prepare
        with:
          cache: ${{ matrix.group }}
      - run: make ci GROUP=${{ matrix.group }}
      - uses: actions/upload-artifact@v7
        if: failure()
        with:
          name: logs-${{ matrix.group }}
          path: build/logs
