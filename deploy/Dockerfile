# Two stages: the binary is built with the toolchain the tree names, and runs as a user of its own.
#
#   docker build -f deploy/Dockerfile -t biplane .
FROM rust:1.95-slim-trixie AS build
RUN apt-get update && apt-get install -y --no-install-recommends gcc libc6-dev \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY . .
RUN cargo build --release --locked -p biplane-server && cp target/release/biplane /biplane

FROM debian:trixie-slim
# For the keys of token issuers and for telemetry over HTTPS.
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates \
    && rm -rf /var/lib/apt/lists/*
RUN useradd --system --uid 10001 --home-dir /var/lib/biplane --create-home biplane
COPY --from=build /biplane /usr/local/bin/biplane
USER biplane
WORKDIR /var/lib/biplane
VOLUME /var/lib/biplane
# Other defaults: the data lies in the volume, and listeners bind all addresses. A configuration
# file and IGGY_ variables win over them.
ENV BIPLANE_CONTAINER=true
# TCP, WebSocket, QUIC, HTTP, replicas.
EXPOSE 8090 8092 8080/udp 3000 9090
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/local/bin/biplane", "serve"]
