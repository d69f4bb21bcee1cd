#!/bin/bash
# Builds the manual in target/manual, and checks its links and anchors. Needs no network.
#
# mdBook reads one folder, but the pages of docs/ also link to files outside it. So the book is built from a copy with the
# repository's layout, in which each link is the same as on a Git host.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
copy=target/manual-src

# The same files as in the consoles' manual. A Markdown file also needs a line in docs/SUMMARY.md.
mapfile -t files < <(sed -n 's/^    "\(.*\)",$/\1/p' web/src/manual/embedded.rs)

rm -rf "$copy"
mkdir -p "$copy"
cp -r --parents -t "$copy" "${files[@]}"

# mdBook needs the contents and the front page at the top, so their links get the folder's name.
for page in SUMMARY.md index.md; do
    sed -E 's|\]\(([^)])|](docs/\1|g; s|\]\(docs/\.\./|](|g; s|\]\(docs/index\.md|](index.md|g' "docs/$page" >"$copy/$page"
done

mdbook build
# The page for missing files has links from the server's root, which a folder does not have.
target/lychee-venv/bin/lychee --offline --include-fragments --no-progress --exclude-path 404.html target/manual
echo "manual: open target/manual/index.html"
