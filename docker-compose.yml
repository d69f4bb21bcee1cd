# A whole cluster in containers: three nodes and sixty simulated printers on two networks with a router between them,
# and a Web Admin behind a third leg of it.
#
#     docker compose up --build
#
# That compiles the sources in a container, on the images that QUIRE_RUST_BASE and QUIRE_BASE name. Without --build, it runs
# the image quire-compose as it is, such as the one that `make image` builds from the packages.
#
# Web Admin: http://127.0.0.1:9080; `docker compose logs admin` has the link that creates its first user. Consoles:
# http://127.0.0.1:9081 to 9083. `down -v` forgets everything. A command:
#
#     docker compose exec -u quire n1 quire --data-dir /var/lib/quire status
#
# The site's networks are 10.213.1.0/24 to 10.213.3.0/24. start.sh sets their addresses, and the engine does not know them:
# Docker 28 drops a packet for an address of its own that appears on another bridge, as all that the router forwards does.
# The engine's addresses, in 10.213.101.0/24 to 10.213.103.0/24, serve only the published ports.
#
# None of the networks leads out: they are not masqueraded, a container's default route is the router, and the router has none.
# They are not `internal: true`, because Docker then publishes no port, and drops addresses that it does not know.

x-image: &image
  image: ${QUIRE_IMAGE:-quire-compose}
  init: true
  user: root
  cap_drop: [ALL]
  # Addresses and routes; then start.sh drops to its own user and gives up all of them. KILL is for the init, which passes
  # signals on to that user.
  cap_add: [NET_ADMIN, CHOWN, SETUID, SETGID, SETPCAP, KILL]
  security_opt: ["no-new-privileges:true"]
  # Otherwise the engine would look names up outside.
  dns: 127.0.0.1

x-healthcheck: &healthcheck
  test: ["CMD", "quire-healthcheck"]
  interval: 5s
  timeout: 5s
  start_period: 20s

x-node: &node
  <<: *image
  depends_on: [router]
  # The router's service builds the image for all.
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 10s
  healthcheck: *healthcheck

services:
  router:
    <<: *image
    build:
      context: .
      dockerfile: deploy/compose/Dockerfile
      args:
        RUST_BASE: ${QUIRE_RUST_BASE:-rust:1.100.1-slim-bookworm}
        BASE: ${QUIRE_BASE:-debian:12-slim}
    command: [router]
    environment:
      NET: ${QUIRE_NET:-10.213}
    healthcheck: { disable: true }
    restart: unless-stopped
    stop_grace_period: 1s
    sysctls: { net.ipv4.ip_forward: 1 }
    networks:
      site-a: { ipv4_address: "${QUIRE_NET:-10.213}.101.254" }
      site-b: { ipv4_address: "${QUIRE_NET:-10.213}.102.254" }
      dealer: { ipv4_address: "${QUIRE_NET:-10.213}.103.254" }

  # The nodes differ only in name and address. One whose volume is deleted joins again by itself.
  n1:
    <<: *node
    command: [node]
    environment: &n1
      NET: ${QUIRE_NET:-10.213}
      QUIRE_CLUSTER: compose
      QUIRE_PEERS: ${QUIRE_NET:-10.213}.1.11,${QUIRE_NET:-10.213}.1.12,${QUIRE_NET:-10.213}.2.13
      QUIRE_SECRET: "@/handover/secret"
      QUIRE_CONNECT: "@/handover/connect"
      QUIRE_SETTINGS: /handover/settings.toml
      NAME: n1
      ADDRESS: ${QUIRE_NET:-10.213}.1.11
    networks: [site-a]
    ports: ["${QUIRE_PORT_N1:-127.0.0.1:9081}:7480"]
    volumes: ["n1:/var/lib/quire", "handover:/handover"]

  n2:
    <<: *node
    command: [node]
    environment:
      <<: *n1
      NAME: n2
      ADDRESS: ${QUIRE_NET:-10.213}.1.12
    networks: [site-a]
    ports: ["${QUIRE_PORT_N2:-127.0.0.1:9082}:7480"]
    volumes: ["n2:/var/lib/quire", "handover:/handover"]

  n3:
    <<: *node
    command: [node]
    environment:
      <<: *n1
      NAME: n3
      ADDRESS: ${QUIRE_NET:-10.213}.2.13
    networks: [site-b]
    ports: ["${QUIRE_PORT_N3:-127.0.0.1:9083}:7480"]
    volumes: ["n3:/var/lib/quire", "handover:/handover"]

  admin:
    <<: *node
    command: [admin]
    environment:
      NET: ${QUIRE_NET:-10.213}
      ADDRESS: ${QUIRE_NET:-10.213}.3.31
      QUIRE_CONSOLE_URL: http://${QUIRE_PORT_ADMIN:-127.0.0.1:9080}
    networks: [dealer]
    ports: ["${QUIRE_PORT_ADMIN:-127.0.0.1:9080}:7480"]
    volumes: ["admin:/var/lib/quire", "handover:/handover"]

  printers-a:
    <<: *node
    command: [printers]
    healthcheck: { disable: true }
    stop_grace_period: 1s
    environment:
      <<: *n1
      ADDRESS: ${QUIRE_NET:-10.213}.1.100
    networks: [site-a]

  printers-b:
    <<: *node
    command: [printers]
    healthcheck: { disable: true }
    stop_grace_period: 1s
    environment:
      <<: *n1
      ADDRESS: ${QUIRE_NET:-10.213}.2.100
    networks: [site-b]

networks:
  site-a:
    driver_opts: &no-way-out { com.docker.network.bridge.enable_ip_masquerade: "false" }
    ipam: { config: [{ subnet: "${QUIRE_NET:-10.213}.101.0/24" }] }
  site-b:
    driver_opts: *no-way-out
    ipam: { config: [{ subnet: "${QUIRE_NET:-10.213}.102.0/24" }] }
  dealer:
    driver_opts: *no-way-out
    ipam: { config: [{ subnet: "${QUIRE_NET:-10.213}.103.0/24" }] }

volumes: { n1: , n2: , n3: , admin: , handover:  }
