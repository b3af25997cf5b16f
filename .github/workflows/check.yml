# Runs .ci/run on Debian 12, whose servers and kernel packages the tests expect.
name: check

on:
  pull_request:
  push:
    branches: [main]
  workflow_call:
    inputs:
      arguments:
        type: string

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v6
        with:
          # The tests of upgrades build earlier releases.
          fetch-depth: 0
          persist-credentials: false
      - name: Make room for the build and the tools
        run: sudo rm -rf /usr/local/lib/android /usr/local/.ghcup /usr/share/dotnet /usr/share/swift /opt/hostedtoolcache
      - name: Run the tests
        env:
          ARGUMENTS: ${{ inputs.arguments }}
        # They need FUSE, loop devices, namespaces, cgroups, and a /tmp that is no overlay.
        run: |
          docker run --rm --init --privileged --cgroupns host -v /dev:/dev -v /tmp -v "$PWD:/larder" -w /larder \
            rust:1.100-bookworm sh -ec "rustup component add rustfmt clippy
              git config --global --add safe.directory /larder; .ci/run $ARGUMENTS"
