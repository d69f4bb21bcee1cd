# The node on real Windows. `make windows-test` runs the same script under Wine.
name: Windows

on:
  schedule:
    - cron: "47 2 * * 0"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container: rust:1.100.1-bookworm
    steps:
      - uses: actions/checkout@v7
      - run: make windows
      - name: Package the same programs as a later version
        run: deploy/windows/msi.sh --version 99.0.0 target/windows/x86_64-pc-windows-gnu/release/quire.exe target/dist/newer
      - uses: actions/upload-artifact@v7
        with:
          name: installers
          path: target/dist/

  accept:
    needs: build
    runs-on: windows-2025
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
      - uses: actions/download-artifact@v7
        with:
          name: installers
          path: installers
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - run: pip install snmpsim==1.2.2 pysmi cryptography
      - name: Check the version resource
        run: if ((Get-Item installers/quire.exe).VersionInfo.ProductName -ne 'Quire') { throw 'quire.exe has no version resource' }
      - name: Install, form a cluster, find a printer and upgrade
        run: python -u tests/windows/acceptance.py (Resolve-Path installers/*.msi).Path installers/newer/quire-99.0.0-x64.msi acceptance
      - if: always()
        run: Copy-Item -Recurse $env:ProgramData/Quire/logs acceptance/service-logs -ErrorAction SilentlyContinue
      - uses: actions/upload-artifact@v7
        if: always()
        with:
          name: logs
          path: acceptance/**/*.log
