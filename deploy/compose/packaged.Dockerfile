# The image of docker-compose.yml, built from the packages: the runtime image, the simulated printers, and the start script.
ARG IMAGE=quire
FROM ${IMAGE}
COPY quire-fleet /usr/local/bin/
COPY start.sh settings.toml /usr/local/lib/quire/
ENTRYPOINT ["/usr/local/lib/quire/start.sh"]
