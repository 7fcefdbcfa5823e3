# Builds a draft release for a version tag. A maintainer signs and publishes it; see docs/internals/releasing.md.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  TAG: ${{ github.ref_name }}

jobs:
  ci:
    uses: ./.github/workflows/ci.yml

  advisories:
    uses: ./.github/workflows/advisories.yml

  build:
    name: Build the package and the image
    runs-on: ubuntu-24.04
    container: rust:1.100-bookworm
    # The version contains the commit, and Git refuses to read a checkout that another user owns.
    env:
      GIT_CONFIG_COUNT: "1"
      GIT_CONFIG_KEY_0: safe.directory
      GIT_CONFIG_VALUE_0: "*"
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - run: deploy/check-release.sh "$TAG"
      - run: make image
      - uses: actions/upload-artifact@ea165f8d65b6e75b540449e92b4886f43607fa02 # v4.6.2
        with:
          name: dist
          path: dist/
          if-no-files-found: error

  # The only job with write access. It compiles nothing, so no dependency's code runs with that token.
  draft:
    name: Create the draft release
    needs: [ci, advisories, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - uses: actions/download-artifact@634f93cb2916e3fdff6788551b99b062d0335ce0 # v5.0.0
        with:
          name: dist
          path: dist/
      - run: |
          (cd dist && sha256sum -c SHA256SUMS)
          gh release create "$TAG" --draft --verify-tag --title "Vatra ${TAG#v}" --notes "See CHANGELOG.md for the changes." dist/*
        env:
          GH_TOKEN: ${{ github.token }}
