# The image of docker-compose.yml: the runtime image, the simulated printers, and one start script for every role.
ARG IMAGE=quire
FROM ${IMAGE}
COPY quire-fleet /usr/local/bin/
COPY start.sh settings.toml /usr/local/lib/quire/
ENTRYPOINT ["/usr/local/lib/quire/start.sh"]
