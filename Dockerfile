# One static program and its licence notices, for nodes and sidecars:
#
#   docker build -t paxos:0.8.0 .
#
# Each folder that is needed is named in .dockerignore: keys never become part of an image. To use a
# static program that was built elsewhere, put it at target/image/paxos:
#
#   docker build -t paxos:0.8.0 --build-arg PROGRAM=prebuilt .
#
# The target "controller" is another image, with paxos-ctl, kubectl and a shell, for the chart's
# Jobs and k8s/examples/renewal.yaml:
#
#   docker build -t paxos-ctl:0.8.0 --target controller .
ARG PROGRAM=build

FROM rust:1.100-slim-bookworm AS build
WORKDIR /src
COPY . .
# "cargo rustc" links only this program statically; procedural macros cannot be.
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target \
    cargo rustc -p paxos-ssh --profile dist --locked --bin paxos -- -C target-feature=+crt-static && \
    strip -o /paxos target/dist/paxos

FROM build AS build-controller
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target \
    cargo rustc -p paxos-ssh --profile dist --locked --bin paxos-ctl -- -C target-feature=+crt-static && \
    strip -o /paxos-ctl target/dist/paxos-ctl

# It compiles nothing, so it also serves a program that was built elsewhere from these sources.
FROM rust:1.100-slim-bookworm AS notices
RUN apt-get update && apt-get install --yes --no-install-recommends python3
WORKDIR /src
COPY . .
RUN install -D -m 644 -t /notices LICENSE && \
    python3 scripts/release.d/notices.py >/notices/THIRD-PARTY-NOTICES

FROM debian:trixie-slim AS controller
RUN apt-get update && \
    apt-get install --yes --no-install-recommends kubectl && \
    rm -rf /var/lib/apt/lists/*
COPY --from=build-controller --chmod=0755 /paxos-ctl /usr/bin/paxos-ctl
COPY --from=notices /notices /usr/share/doc/paxos-ssh
USER 65532:65532
ENTRYPOINT ["/usr/bin/paxos-ctl"]

FROM scratch AS prebuilt
COPY target/image/paxos /paxos

FROM ${PROGRAM} AS program

FROM scratch
COPY --from=program --chmod=0755 /paxos /usr/bin/paxos
COPY --from=notices /notices /usr/share/doc/paxos-ssh
# So that `kubectl exec POD -- paxos status` finds the program and the node.
ENV PATH=/usr/bin PAXOS_SOCKET=/var/lib/paxos/paxos.sock
USER 65532:65532
ENTRYPOINT ["/usr/bin/paxos"]
