# Adds one system's files to the draft release of the tag.
name: publish

on:
  workflow_call:
    inputs:
      system:
        required: true
        type: string

jobs:
  upload:
    if: github.event_name == 'push'
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
      SYSTEM: ${{ inputs.system }}
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: ${{ inputs.system }}
      - run: sha256sum tandem-* >"SHA256SUMS-$SYSTEM"
      - run: gh release upload --clobber "$GITHUB_REF_NAME" "SHA256SUMS-$SYSTEM" tandem-*
