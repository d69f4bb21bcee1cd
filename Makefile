# The commands of the repository. Each target installs what it needs first (deploy/setup.sh; quick when nothing is
# missing). `make` alone lists them.

ifneq ($(shell uname -s),Linux)
$(error Quire builds only on Linux. On this system, run: docker compose up --build)
endif

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.PHONY: help demo check test test-full storage-test upgrade-test build dist dist-test update-test windows windows-test image tools bench sim accidents fuzz setup lint doc manual fmt clean containers deny

# Cargo, with the settings of a release where --release is given.
CARGO := deploy/cargo.sh
WINDOWS_CARGO := deploy/windows/cargo.sh
WINDOWS_EXE := target/windows/x86_64-pc-windows-gnu/release/quire.exe
# Programs are selected with --bin, not --package, so that all targets use the same features and share what is compiled.
PRODUCTS := --bin quire --bin quire-admin --bin quire-updater

# Programs that are linked on a newer system than Debian 12 do not run on RHEL 9, so other systems build the packages in a
# container. QUIRE_CONTAINER=1 or 0 overrides that choice.
QUIRE_CONTAINER ?= $(shell grep -qsx VERSION_CODENAME=bookworm /etc/os-release && echo 0 || echo 1)
ifeq ($(QUIRE_CONTAINER),0)
ON_DEBIAN_12 :=
DIST_PROGRAMS := target/release
else
ON_DEBIAN_12 := deploy/dist/container.sh
DIST_PROGRAMS := target/container/release
# deploy/base-image.sh needs a Debian host.
image: export QUIRE_BASE ?= docker.io/library/debian:12-slim
endif

help: ## list the targets
	@sed -n 's/^\([a-z-]*\):.*## /\1\t/p' $(MAKEFILE_LIST) | expand -t 14

demo: ## a whole cluster on this machine: printers, three nodes, a Web Admin; Ctrl-C ends it
	@deploy/setup.sh demo
	@$(CARGO) build --locked --bin quire --bin quire-admin --bin quire-demo
	@exec target/debug/quire-demo

test: ## for every change: the unit tests, and the main job with real processes; reuses the demo's build
	@deploy/setup.sh test
	@tests/run.sh --quick

check: lint test ## lint, then `make test`

test-full: export QUIRE_FULL_BUILD = 1
test-full: export QUIRE_JEMALLOC = 1
test-full: ## before a release: lint and every test, with PostgreSQL, the simulation and all end-to-end tests
	@deploy/setup.sh test-full
	@deploy/setup.sh usb-test
	@tests/lint.sh
	@tests/run.sh --build
	@tests/run.sh --quick
	@tests/run.sh --rest

storage-test: ## the storage and crash tests, on the RocksDB and the heap that releases ship
	@deploy/setup.sh test-full
	QUIRE_STATIC_ROCKSDB=1 QUIRE_JEMALLOC=1 NEXTEST_PROFILE=storage tests/run.sh

upgrade-test: ## upgrade a cluster of the previous release node by node, with its real programs; the first run builds them
	@deploy/setup.sh build
	@exec tests/upgrade-test.sh

build: ## release programs in target/release: quire, quire-admin and quire-updater
	@deploy/setup.sh build
	$(CARGO) build --release --locked $(PRODUCTS)

dist: ## packages, tarball, SBOM, licences and SHA256SUMS in target/dist; RELEASE_KEY=FILE signs for updates, SIGNING_KEY=ID with GnuPG
	@deploy/dist/sign.sh --check
	@$(ON_DEBIAN_12) deploy/dist/build.sh
	@deploy/dist/sign.sh target/dist

# The test `containers` reuses the build of storage-test. deploy/dist/test.sh then needs a program with Debian's RocksDB.
dist-test: dist storage-test ## install the packages in clean containers with systemd: cluster, fail-over, upgrade, old data, cloud-init
	@deploy/setup.sh dist-test
	deploy/dist/check.sh --release target/dist
	QUIRE_STATIC_ROCKSDB=1 QUIRE_JEMALLOC=1 QUIRE_REQUIRE_ALL=1 tests/run.sh --test e2e --ignore-default-filter -E 'test(/^containers::/)'
	QUIRE_STATIC_ROCKSDB= $(CARGO) build --locked $(PRODUCTS) --bin quire-fleet
	deploy/dist/test.sh target/dist target/debug
	deploy/dist/cloud-init-test.sh target/dist
	deploy/ansible/test.sh target/dist

update-test: ## install from a link and update, with faults, in containers with systemd; PARTS="crash" for a part
	@deploy/setup.sh dist-test
	$(CARGO) build --locked $(PRODUCTS) --bin quire-fleet
	deploy/dist/update-test.sh target/debug $(PARTS)

windows: ## quire.exe and its MSI in target/dist; WINDOWS_SIGN_COMMAND or WINDOWS_CERTIFICATE signs them (deploy/README.md)
	@deploy/setup.sh windows
	$(WINDOWS_CARGO) build --release --locked -p quire-node -p quire-updater --bin quire --bin quire-updater
	deploy/windows/msi.sh $(WINDOWS_EXE) target/dist

windows-test: windows ## quire.exe and its MSI under Wine, beside Linux nodes; PARTS="discover" for a part; as root
	@deploy/setup.sh windows-test
	@tests/python-setup.sh
	$(WINDOWS_CARGO) clippy --locked -p quire-node -p quire-cluster -p quire-platform -p quire-updater -- -D warnings
	$(CARGO) build --locked $(PRODUCTS) --bin quire-fleet
	$(WINDOWS_CARGO) build --release --locked -p quire-node -p quire-updater -p quire-platform --example stand_in_node
	tests/windows/run.sh $(WINDOWS_EXE) target/debug $(PARTS)

image: ## container images from the packages: quire and quire-compose; CHROMIUM=1 adds quire:chromium
	@docker info >/dev/null || { echo "image: no Docker engine answers" >&2; exit 1; }
	@$(MAKE) --no-print-directory dist
	$(ON_DEBIAN_12) $(CARGO) build --release --locked --bin quire-fleet
	deploy/image.sh target/dist compose $(DIST_PROGRAMS)/quire-fleet
	$(if $(CHROMIUM),deploy/image.sh target/dist chromium)

tools: ## also the simulated printers, benchmark and fault programs, in target/release
	@deploy/setup.sh build
	$(CARGO) build --release --locked --workspace --bins

bench: ## the benchmarks, one table and the README's plots; BENCH="--part sweep" for a part (docs/benchmarks.md)
	@deploy/setup.sh bench
	@$(CARGO) build --release --locked --workspace $(PRODUCTS) --bin quire-bench --bin quire-failover --bin quire-reader --bin quire-responder
	@exec target/release/quire-bench --plot docs/images/search.svg --plot-nodes docs/images/nodes.svg $(BENCH)

sim: ## whole clusters under virtual time from seeds, everything breaking; SIM="--seeds 1000 --from 1"
	@deploy/setup.sh build
	@$(CARGO) build --release --locked --workspace --bin quire-sim
	@exec target/release/quire-sim $(SIM)

accidents: ## real processes in network namespaces, everything breaking; ACCIDENTS="--seed 7 --minutes 60"; as root
	@deploy/setup.sh accidents
	@$(CARGO) build --release --locked --workspace $(PRODUCTS) --bin quire-accidents --bin quire-responder
	@exec target/release/quire-accidents $(ACCIDENTS)

fuzz: ## every decoder under libFuzzer, FUZZ_SECONDS (60) each
	@deploy/setup.sh fuzz
	@exec tests/fuzz/run.sh

containers: image ## the cluster of docker-compose.yml in the foreground; Ctrl-C ends it
	@exec deploy/compose/up.sh

setup: ## install what `make test` needs, and let plain `cargo` link a compiled RocksDB
	@deploy/setup.sh test

lint: ## formatting, shellcheck, ruff, mypy, dependency policy, the manual's links and clippy
	@deploy/setup.sh lint
	@deploy/setup.sh manual
	tests/lint.sh
	$(CARGO) clippy --workspace --all-targets --locked -- -D warnings

doc: ## the crates' documentation in target/doc; fails on a broken link in a comment
	@deploy/setup.sh build
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --workspace --lib --no-deps --document-private-items --locked

manual: ## the manual as a book with a search, in target/manual; fails on a broken link
	@deploy/setup.sh manual
	@deploy/manual.sh

fmt: ## format the sources
	cargo fmt --all

deny: ## licences, bans and sources of the dependencies (deny.toml)
	@deploy/setup.sh lint
	cargo deny --locked check licenses bans sources

clean: ## remove what was built
	cargo clean
