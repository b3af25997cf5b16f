# Publishes the tag vVERSION if `./check --full` passes: the image on ghcr.io, and a draft release with all files.
name: release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  check:
    uses: ./.github/workflows/check.yml
    with:
      arguments: --full

  build:
    strategy:
      matrix:
        arch: [amd64, arm64]
    # arm64 is cross-compiled, as in `./check --full`.
    runs-on: ubuntu-24.04
    # With a newer C library, the packages would not run on RHEL 9.
    container: rust:1.100-bookworm
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Compare the tag with the version
        run: |
          grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml \
            || { echo "::error::the tag $GITHUB_REF_NAME is not the version in Cargo.toml"; exit 1; }
      - name: Build
        env:
          ARCH: ${{ matrix.arch }}
        run: |
          # The checkout belongs to another user, and its commit time dates the archives.
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          # The image gets its CA certificates from this package.
          apt-get -qq update && apt-get -qq install -y ca-certificates
          cargo xtask dist --arch "$ARCH"
      - uses: actions/upload-artifact@v7
        with:
          name: dist-${{ matrix.arch }}
          path: target/dist/larder*
          if-no-files-found: error

  publish:
    needs: [check, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          pattern: dist-*
          merge-multiple: true
          path: target/dist
      - name: Write the multi-architecture image and the checksums
        run: packaging/dist.sh --combine
      - name: Push the image
        env:
          TOKEN: ${{ github.token }}
        run: |
          . xtask/setup.sh && have_packages skopeo
          version=${GITHUB_REF_NAME#v}
          export REGISTRY_AUTH_FILE=$RUNNER_TEMP/auth.json
          skopeo login --username "$GITHUB_ACTOR" --password-stdin ghcr.io <<<"$TOKEN"
          skopeo copy --all --preserve-digests "oci-archive:target/dist/larder-$version.oci.tar" \
            "docker://ghcr.io/${GITHUB_REPOSITORY,,}:$version"
      - name: Draft the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "Larder ${GITHUB_REF_NAME#v}" \
            --notes "CHANGELOG.md lists the changes." target/dist/*
