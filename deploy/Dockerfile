# The runtime image: both packages on Debian, with a user of its own. `make image` builds it as `quire`, and with
# CHROMIUM=1 as `quire:chromium`. The build context is a directory with the two packages, entrypoint.sh and healthcheck.sh.
#
# Where no registry can be reached, deploy/base-image.sh makes a BASE. Nothing is fetched that BASE already holds.
ARG BASE=debian:12-slim
FROM ${BASE}
ARG CHROMIUM=
RUN wanted="ca-certificates iproute2 ${CHROMIUM:+chromium}"; \
    dpkg-query -s $wanted >/dev/null 2>&1 \
    || { apt-get update && apt-get install -y --no-install-recommends $wanted && rm -rf /var/lib/apt/lists/*; }
COPY healthcheck.sh /usr/local/bin/quire-healthcheck
COPY entrypoint.sh /usr/local/bin/quire-entrypoint
COPY quire_*.deb quire-admin_*.deb /tmp/packages/
# A fixed user id, so that a volume fits every later image.
RUN useradd --system --uid 931 --user-group --no-create-home --home-dir /var/lib/quire --shell /usr/sbin/nologin quire \
    && dpkg --install /tmp/packages/*.deb && rm -r /tmp/packages

ENV QUIRE_DATA_DIR=/var/lib/quire \
    QUIRE_CONSOLE=0.0.0.0:7480 \
    QUIRE_LOGIN=1 \
    QUIRE_SETUP=1 \
    MALLOC_ARENA_MAX=2 \
    MALLOC_MMAP_THRESHOLD_=131072
VOLUME /var/lib/quire
# Nodes: 7440 between them, 7480 console. Web Admin: 8443 and 7480.
EXPOSE 7440 7480 8443
USER 931:931
HEALTHCHECK --interval=10s --timeout=5s --start-period=20s CMD ["quire-healthcheck"]
ENTRYPOINT ["quire-entrypoint"]
CMD ["node"]
