# Two stages: the binary is built with the toolchain the tree names, and runs as a user of its own.
#
#   docker build -f deploy/Dockerfile -t biplane .
#
# Podman keeps the health check only with `--format docker`. Other base images must be like Debian.
ARG BUILD_IMAGE=rust:1.100-slim-trixie
ARG RUNTIME_IMAGE=debian:trixie-slim

FROM ${BUILD_IMAGE} AS build
RUN apt-get update && apt-get install -y --no-install-recommends gcc libc6-dev \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY . .
RUN cargo build --profile image --locked -p biplane-server && cp target/image/biplane /biplane

FROM ${RUNTIME_IMAGE}
# Certificates for the keys of token issuers and for telemetry over HTTPS; curl checks the health.
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates curl \
    && rm -rf /var/lib/apt/lists/*
# A new volume gets the owner of the folder that it is mounted on.
RUN useradd --system --uid 10001 --home-dir /var/lib/biplane --create-home biplane \
    && install -d -o biplane -g biplane /app/local_data
COPY --from=build /biplane /usr/local/bin/biplane
# First in PATH, so that `--entrypoint biplane` and `docker exec` mean the node's data folder too.
COPY deploy/entrypoint.sh /usr/local/sbin/biplane
COPY deploy/healthcheck.sh /usr/local/bin/biplane-health
RUN chmod 755 /usr/local/sbin/biplane /usr/local/bin/biplane-health
USER biplane
WORKDIR /var/lib/biplane
# /app/local_data is not declared, so a volume there is one that somebody asked for.
VOLUME /var/lib/biplane
# Other defaults: the data lies in the volume, and listeners bind all addresses. A configuration
# file and IGGY_ variables win over them. So a node starts only with TLS, as in a folder of
# `biplane init`, or with the user's waiver: see "The image" in docs/deployment.md.
ENV BIPLANE_CONTAINER=true
# TCP, WebSocket, QUIC, HTTP, replicas.
EXPOSE 8090 8092 8080/udp 3000 9090
STOPSIGNAL SIGTERM
# A start reads the partitions, which can take long after a crash.
HEALTHCHECK --interval=5s --timeout=10s --retries=6 --start-period=30m CMD ["biplane-health"]
# Without a command, or with flags alone, it serves.
ENTRYPOINT ["/usr/local/sbin/biplane"]
