#!/bin/bash
# `make containers`: brings docker-compose.yml up in the foreground, and leaves neither container nor volume behind.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

if docker compose version >/dev/null 2>&1; then compose=(docker compose); else compose=(docker-compose); fi
trap '"${compose[@]}" down --volumes --remove-orphans --timeout 5' EXIT
trap 'exit 130' INT TERM
"${compose[@]}" up
