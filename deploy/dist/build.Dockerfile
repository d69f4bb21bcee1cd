# Debian 12 with the system packages that `make dist` needs. container.sh builds and runs it.
ARG BASE=debian:12-slim
FROM ${BASE}
RUN grep -qx 'VERSION_CODENAME=bookworm' /etc/os-release || { echo "QUIRE_BUILD_BASE must be an image of Debian 12" >&2; exit 1; }
COPY setup.sh /setup/deploy/
RUN /setup/deploy/setup.sh --packages dist && rm -rf /var/lib/apt/lists/* /var/cache/apt/archives/*.deb
# Where QUIRE_HOST_RUST mounts the host's toolchain.
ENV PATH=/opt/rust/bin:$PATH
