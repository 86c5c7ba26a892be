# Orbweb as a container: one binary, which needs no shell and doesn't run as root.
#
#   docker build -t orbweb .
#   docker run --rm -p 8000:8000 -v orbweb:/var/lib/orbweb orbweb
#
# `--build-arg PROFILE=dist` adds profile-guided optimisation, for which it compiles twice.
# `--build-context build=DIRECTORY` compiles nothing, and takes the files in DIRECTORY/out.
# docs/deploy/compose.yaml starts three of them as one cluster.

FROM rust:1.95-slim-bookworm AS build
WORKDIR /src
COPY . .
ARG PROFILE=release
RUN if [ "$PROFILE" = dist ]; then .ci/release/dist; else cargo build --profile "$PROFILE" --locked --package orbweb; fi \
    && install -D "target/$PROFILE/orbweb" /out/bin/orbweb

FROM debian:bookworm-slim
# The root CAs for hooks, JWKS, traces and the outbox. Debian's image has none.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates \
    && rm -r /var/lib/apt/lists/*
COPY --from=build /out/ /usr/local/
# The default of `data_dir`. Mount a named volume here, so that the next container finds it. Unlike ORBWEB_DATA_DIR, this
# variable doesn't override a configuration file.
ENV STATE_DIRECTORY=/var/lib/orbweb
RUN install --directory --owner=10001 --group=10001 --mode=700 /var/lib/orbweb
VOLUME /var/lib/orbweb
USER 10001:10001
# Port 8000 is for clients and HTTP. If a cluster secret is set, nodes use QUIC on UDP port 7400, and TCP on the
# same port to detect dead processes sooner.
ENV ORBWEB_LISTEN=0.0.0.0:8000
EXPOSE 8000/tcp 7400/udp 7400/tcp
STOPSIGNAL SIGTERM
# Liveness, not readiness. Docker Swarm resolves only the names of healthy containers, and restarts the others, but a
# node becomes ready only after it has found its peers. The start period covers reading a large `data_dir`.
HEALTHCHECK --interval=5s --timeout=6s --start-period=30m --retries=12 \
    CMD ["orbweb", "status", "--live"]
ENTRYPOINT ["orbweb"]
CMD ["serve"]
