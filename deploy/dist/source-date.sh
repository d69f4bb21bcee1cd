# shellcheck shell=bash
# Sourced: every file in a package bears the time of the commit, so that two builds are equal. Outside Git, that of Cargo.lock.
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || stat -c %Y Cargo.lock)}
export SOURCE_DATE_EPOCH LC_ALL=C.UTF-8
