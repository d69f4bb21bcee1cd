# The image of docker-compose.yml, built from the sources with nothing but Docker. Its programs are unoptimised, as in
# `make demo`; for production, use the packages or the image of `make image`.
#
# Both bases are Debian 12, because the programs link its RocksDB. RUST_BASE has Cargo in its PATH.
ARG RUST_BASE=rust:1.100.1-slim-bookworm
ARG BASE=debian:12-slim

FROM ${RUST_BASE} AS build
WORKDIR /source
# A layer of its own, so that a change of the sources installs nothing again.
COPY deploy/setup.sh deploy/find-rocksdb.sh deploy/
RUN deploy/setup.sh build
COPY . .
RUN deploy/cargo.sh build --locked --bin quire --bin quire-admin --bin quire-fleet \
    && install --strip -D -t /programs target/debug/quire target/debug/quire-admin target/debug/quire-fleet \
    && rm -r target

FROM ${BASE}
RUN wanted="ca-certificates iproute2 librocksdb7.8"; \
    dpkg-query -s $wanted >/dev/null 2>&1 \
    || { apt-get update && apt-get install -y --no-install-recommends $wanted && rm -rf /var/lib/apt/lists/*; }
# The user id of deploy/Dockerfile, so that a volume fits both images.
RUN useradd --system --uid 931 --user-group --no-create-home --home-dir /var/lib/quire --shell /usr/sbin/nologin quire \
    && install -d -o quire -g quire -m 700 /var/lib/quire
COPY --from=build /programs/ /usr/bin/
COPY deploy/healthcheck.sh /usr/local/bin/quire-healthcheck
COPY deploy/compose/start.sh deploy/compose/settings.toml /usr/local/lib/quire/

ENV QUIRE_DATA_DIR=/var/lib/quire \
    QUIRE_CONSOLE=0.0.0.0:7480 \
    QUIRE_LOGIN=1
ENTRYPOINT ["/usr/local/lib/quire/start.sh"]
