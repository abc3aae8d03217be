# Each week: the ABI test and the sweep of all architectures, on the newest release of llama.cpp.
# A failure says what a new pin would change. This workflow is checked with actionlint, but has never run.
name: newest-engine

on:
  schedule:
    - cron: "17 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    env:
      TANDEM_TEST_ENGINE: ${{ github.workspace }}/build/newest/out/bin
      TANDEM_TEST_HEADERS: ${{ github.workspace }}/build/newest/include
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
          check-latest: true
      - id: newest
        run: echo "tag=$(gh release view --repo ggml-org/llama.cpp --json tagName --jq .tagName)" >>"$GITHUB_OUTPUT"
        env:
          GH_TOKEN: ${{ github.token }}
      - uses: actions/checkout@v7
        with:
          repository: ggml-org/llama.cpp
          ref: ${{ steps.newest.outputs.tag }}
          path: build/newest
          persist-credentials: false
      - name: Build it with the generator of test models, which its archives lack
        working-directory: build/newest
        run: |
          cmake -B out -DBUILD_SHARED_LIBS=ON -DGGML_BACKEND_DL=ON -DGGML_NATIVE=OFF -DGGML_CPU_ALL_VARIANTS=ON -DLLAMA_BUILD_TESTS=ON
          cmake --build out --parallel "$(nproc)" --target llama-server test-llama-archs
          cp ggml/include/*.h tools/mtmd/mtmd.h include
      - id: build
        run: make build
      - run: make test-abi
      - if: ${{ !cancelled() && steps.build.outcome == 'success' }}
        run: make test-architectures SWEEP_ENGINE="$TANDEM_TEST_ENGINE"
