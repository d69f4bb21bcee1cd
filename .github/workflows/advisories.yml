name: Advisories

on:
  schedule:
    - cron: "17 5 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    container: rust:1.100.1-bookworm
    steps:
      - uses: actions/checkout@v7
      - run: deploy/setup.sh lint
      - run: cargo deny --locked check advisories
