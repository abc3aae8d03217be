# On a tag vVERSION: tests on macOS and Windows, then a draft release and the container images.
# This workflow is checked with actionlint, but has never run.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  version:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v4
      - name: The tag is the first line of VERSIONS
        run: test "$GITHUB_REF_NAME" = "v$(tools/version.sh)"

  # An old system, because the programs need at least the glibc of their build machine.
  linux-and-windows:
    needs: version
    runs-on: ubuntu-24.04
    container: golang:1.26-bookworm
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$PWD"
      - run: apt-get update && apt-get install -y --no-install-recommends libfabric-dev g++-aarch64-linux-gnu g++-mingw-w64-x86-64-posix zip python3
      - run: make release RELEASE="x86-64-v2 x86-64-v3 x86-64-v4 arm64 windows"
      - uses: actions/upload-artifact@v4
        with:
          name: linux-and-windows
          path: build/release/tandem-*
          if-no-files-found: error

  macos:
    needs: version
    runs-on: macos-15
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with:
          go-version-file: go.mod
      - name: Add the loopback addresses that tests use
        run: for i in $(seq 2 20); do sudo ifconfig lo0 alias "127.0.0.$i"; done
      - run: make check-go
      - run: make release
      - uses: actions/upload-artifact@v4
        with:
          name: macos
          path: build/release/tandem-*
          if-no-files-found: error

  windows:
    needs: linux-and-windows
    runs-on: windows-2025
    timeout-minutes: 90
    env:
      CGO_CFLAGS: -O3 -march=x86-64-v3 -U__AMX_INT8__ -Wno-stringop-overflow -Wa,-muse-unaligned-vector-move
      CGO_CXXFLAGS: -O3 -march=x86-64-v3 -U__AMX_INT8__ -Wno-stringop-overflow -Wa,-muse-unaligned-vector-move
    steps:
      - run: git config --global core.autocrlf false
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with:
          go-version-file: go.mod
      - uses: actions/download-artifact@v4
        with:
          name: linux-and-windows
          path: build/release
      - name: The released program answers
        run: |
          unzip -q -j build/release/*.zip '*/tandem.exe' -d bin
          bin/tandem.exe run --model tandem-tiny "What is tandem?"
      - run: go test -short -vet=off -timeout 60m ./...

  images:
    needs: [macos, windows]
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    permissions:
      contents: read
      packages: write
    strategy:
      matrix:
        target: [cpu, vulkan, cuda]
    env:
      TARGET: ${{ matrix.target }}
      TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v4
      - run: make image
      - run: docker run --rm "tandem:$TARGET" version
      - name: Push to the repository's packages
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}-$TARGET
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          docker tag "tandem:$TARGET" "$image"
          docker push "$image"

  publish:
    needs: images
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v4
        with:
          merge-multiple: true
      - run: sha256sum tandem-* >SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --generate-notes SHA256SUMS tandem-*
