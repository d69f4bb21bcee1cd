#!/bin/bash
# `make dist` on Debian 12: installs the tools, compiles the programs, and packages them into target/dist.
#
# Whatever can fail early comes before the compiler. On other systems, the Makefile runs this in container.sh.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

for name in RELEASE_KEY RELEASE_PASSWORD_FILE; do
    [[ -z ${!name:-} || -r ${!name} ]] || { echo "dist: cannot read the file that $name names" >&2; exit 1; }
done
if [ ! -e target/release/quire ]; then
    echo "dist: the first build takes about 40 minutes on two cores; later ones compile only what has changed" >&2
    # Only a warning, because swap space also serves.
    megabytes=$(deploy/jobs.sh --megabytes)
    [ "${megabytes:-6000}" -ge 6000 ] ||
        echo "dist: warning: compiling takes 6 GB of memory, and $megabytes MB are available. Add memory or swap space" >&2
fi

deploy/setup.sh dist
deploy/cargo.sh build --release --locked --bin quire --bin quire-admin --bin quire-updater
deploy/dist/dist.sh target/release target/dist
