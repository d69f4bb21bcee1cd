# A tag such as v0.11.0 builds the packages, the image and their checksums, and attaches them to a draft release.
# The publisher's keys stay out of CI: docs/development.md says how to sign and publish the draft.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Compare the tag with the version
        run: |
          grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml ||
            { echo "::error::$GITHUB_REF_NAME is not the version in Cargo.toml"; exit 1; }
      # On Ubuntu, this compiles in a Debian 12 container.
      - run: make image
      - name: Add the image to the downloads
        shell: bash
        working-directory: target/dist
        run: |
          version=${GITHUB_REF_NAME#v}
          file=quire-$version-$(uname -m)-image.tar.gz
          docker run --rm --network none --entrypoint quire quire --version
          docker tag quire "quire:$version"
          docker save quire:latest "quire:$version" | gzip -n >"$file"
          sha256sum "$file" >>SHA256SUMS
          sha256sum --check SHA256SUMS
      - uses: actions/upload-artifact@v7
        with:
          name: dist
          path: target/dist/
          if-no-files-found: error

  # A job of its own, so that the dependencies' build scripts never run beside a token that can write.
  release:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          name: dist
          path: dist
      - env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          gh release create "$GITHUB_REF_NAME" dist/* --draft --verify-tag --title "Quire ${GITHUB_REF_NAME#v}" \
            --notes "See the [changelog]($GITHUB_SERVER_URL/$GH_REPO/blob/$GITHUB_REF_NAME/docs/changelog.md)."
