name: Nightly

on:
  schedule:
    - cron: "23 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test-full:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    # The tests use Debian's packages, and need the privileges for network namespaces and mounts.
    container:
      image: rust:1.100.1-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v7
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run --full
      - uses: actions/upload-artifact@v7
        if: always()
        with:
          name: times
          path: |
            target/nextest/default/junit.xml
            target/cargo-timings/

  trials:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: rust:1.100.1-bookworm
      options: --privileged --init
    env:
      # A trial that would be skipped fails.
      QUIRE_REQUIRE_ALL: 1
    steps:
      - uses: actions/checkout@v7
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # Without --trial, every trial follows the rounds of random faults.
      - run: make accidents ACCIDENTS="--seed $GITHUB_RUN_NUMBER"
