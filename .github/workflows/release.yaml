# Nothing is built unless the workflows ci and test-full pass.
# A tag vVERSION makes a draft release, to which each system adds its files once its own steps pass.
# Publishing the draft pushes the container images. Started by hand, it builds and tests everything,
# and publishes nothing. This workflow is checked with actionlint, but has never run.
name: release

on:
  push:
    tags: ["v*"]
  release:
    types: [published]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  ci:
    uses: ./.github/workflows/ci.yaml

  # It sets TEST_ALL. A draft that is published has passed it already.
  test-full:
    if: github.event_name != 'release'
    uses: ./.github/workflows/test-full.yaml

  draft:
    needs: [ci, test-full]
    if: github.event_name != 'release'
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v7
      - name: The tag is the first line of VERSIONS, and has a draft
        if: github.event_name == 'push'
        run: |
          test "$GITHUB_REF_NAME" = "v$(tools/version.sh)"
          gh release view "$GITHUB_REF_NAME" >/dev/null 2>&1 || gh release create "$GITHUB_REF_NAME" --draft --verify-tag --generate-notes
        env:
          GH_TOKEN: ${{ github.token }}

  # An old system, because the programs need at least the glibc of their build machine.
  linux:
    needs: draft
    runs-on: ubuntu-24.04
    container: golang:1.27-bookworm
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
      - run: git config --global --add safe.directory "$PWD"
      - run: apt-get update && apt-get install -y --no-install-recommends libfabric-dev g++-aarch64-linux-gnu python3
      - run: make release RELEASE="x86-64-v2 x86-64-v3 x86-64-v4 arm64"
      - uses: actions/upload-artifact@v7
        with:
          name: linux
          path: build/release/tandem-*
          if-no-files-found: error

  windows-build:
    needs: draft
    runs-on: ubuntu-24.04
    container: golang:1.27-bookworm
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
      - run: git config --global --add safe.directory "$PWD"
      - run: apt-get update && apt-get install -y --no-install-recommends g++-mingw-w64-x86-64-posix zip python3
      - run: make release RELEASE=windows
      - uses: actions/upload-artifact@v7
        with:
          name: windows
          path: build/release/tandem-*
          if-no-files-found: error

  macos:
    needs: draft
    runs-on: macos-15
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
          check-latest: true
      - name: Add the loopback addresses that tests use
        run: for i in $(seq 2 20); do sudo ifconfig lo0 alias "127.0.0.$i"; done
      - run: make engine
      - run: make test SHORT_ENGINE="$PWD/build/engine"
      - run: make release
      - uses: actions/upload-artifact@v7
        with:
          name: macos
          path: build/release/tandem-*
          if-no-files-found: error

  windows:
    needs: windows-build
    runs-on: windows-2025
    timeout-minutes: 90
    env:
      CGO_CFLAGS: -O3 -march=x86-64-v3 -U__AMX_INT8__ -Wno-stringop-overflow -Wa,-muse-unaligned-vector-move
      CGO_CXXFLAGS: -O3 -march=x86-64-v3 -U__AMX_INT8__ -Wno-stringop-overflow -Wa,-muse-unaligned-vector-move
    steps:
      - run: git config --global core.autocrlf false
      - uses: actions/checkout@v7
      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
          check-latest: true
      - uses: actions/download-artifact@v8
        with:
          name: windows
          path: build/release
      - name: The released program answers
        run: |
          unzip -q -j build/release/*.zip '*/tandem.exe' -d bin
          bin/tandem.exe run --model tandem-tiny "What is tandem?"
      - name: Test the packages that tools/windows/test.sh tests
        run: go list ./... | grep -vE -f tools/windows/not-portable.txt | xargs go test -short -vet=off -timeout 60m

  publish-linux:
    needs: linux
    uses: ./.github/workflows/publish.yaml
    with:
      system: linux
    permissions:
      contents: write

  publish-macos:
    needs: macos
    uses: ./.github/workflows/publish.yaml
    with:
      system: macos
    permissions:
      contents: write

  publish-windows:
    needs: windows
    uses: ./.github/workflows/publish.yaml
    with:
      system: windows
    permissions:
      contents: write

  images:
    needs: ci
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    permissions:
      contents: read
      packages: write
    strategy:
      fail-fast: false
      matrix:
        include: # each tag is the default in ship/chart/values.yaml
          - {target: cpu, tag: latest}
          - {target: cuda, tag: cuda}
          - {target: vulkan, tag: vulkan}
    env:
      TARGET: ${{ matrix.target }}
      TAG: ${{ matrix.tag }}
      TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v7
      - run: make image
      - run: docker run --rm "tandem:$TARGET" version
      - name: Push to the repository's packages
        if: github.event_name == 'release'
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          for tag in "${GITHUB_REF_NAME#v}-$TARGET" "$TAG"; do
            docker tag "tandem:$TARGET" "ghcr.io/${GITHUB_REPOSITORY,,}:$tag"
            docker push "ghcr.io/${GITHUB_REPOSITORY,,}:$tag"
          done
