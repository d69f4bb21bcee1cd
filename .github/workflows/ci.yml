name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The tests use Debian's packages, and need the privileges for network namespaces and mounts.
    container:
      image: rust:1.100.1-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v7
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run
      - uses: actions/upload-artifact@v7
        if: always()
        with:
          name: times
          path: |
            target/nextest/default/junit.xml
            target/cargo-timings/

  doc:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    container: rust:1.100.1-bookworm
    steps:
      - uses: actions/checkout@v7
      - run: make doc
