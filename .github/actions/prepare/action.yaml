name: prepare
description: Adds Python and Node.js to the Go container, and restores Go's caches. make installs the rest.

inputs:
  cache:
    description: Jobs that give the same name share their caches.
    required: true

runs:
  using: composite
  steps:
    - shell: bash
      run: |
        git config --global --add safe.directory "$PWD"
        apt-get update
        apt-get install -y --no-install-recommends libatomic1 unzip
    - uses: actions/setup-python@v6
      with:
        python-version-file: .python-version
    - uses: actions/setup-node@v6
      with:
        node-version-file: webui/package.json
    - id: go
      shell: bash
      run: |
        {
          echo "version=$(go env GOVERSION)"
          echo "build=$(go env GOCACHE)"
          echo "modules=$(go env GOMODCACHE)"
        } >>"$GITHUB_OUTPUT"
    - uses: actions/cache@v6
      with:
        key: ${{ inputs.cache }}-${{ steps.go.outputs.version }}-${{ hashFiles('go.sum', 'tools/test/go.sum', 'Makefile', 'tools/build/*', 'node/engine/internal/kernels/*') }}
        path: |
          ${{ steps.go.outputs.build }}
          ${{ steps.go.outputs.modules }}
