# Builds FerryMQ from source: docker build -t ferrymq:local .
# `make image` uses only the last stage, with a program that was compiled outside of Docker.
ARG GO_IMAGE=golang:1.27.5-alpine
ARG BASE_IMAGE=busybox:1.37-musl

FROM --platform=${BUILDPLATFORM:-linux} ${GO_IMAGE} AS build
WORKDIR /src
COPY . .
# Go runs on the builder's own platform and cross-compiles. The classic builder sets neither BUILDPLATFORM nor TARGETARCH.
ARG TARGETARCH
# The image has no Git. HEAD is a commit, or names a branch that has a file or a line in packed-refs.
# The flags are those of the Makefile, and the tag slim leaves out the fault suite.
RUN head=$(sed 's/^ref: //' .git/HEAD 2>/dev/null); \
    commit=$({ cat ".git/$head" || grep " $head\$" .git/packed-refs || echo "$head"; } 2>/dev/null | grep -oE '^[0-9a-f]{12}'); \
    CGO_ENABLED=0 GOARCH=$TARGETARCH go build -buildvcs=false -trimpath -gcflags=all=-dwarf=false -tags slim \
        -ldflags "-s -w -X github.com/ferrymq/ferrymq/cmd/ferry/internal/cli.Commit=$commit" -o /out/ferry ./cmd/ferry && \
    GOARCH=$TARGETARCH sh scripts/container/root.sh /out/root

# BusyBox has sh, wget and nc, which health checks use. The stand-ins for bash and curl are last in PATH,
# so that those of another base image win.
FROM ${BASE_IMAGE}
COPY --from=build /out/root /
COPY --from=build /out/ferry /
ENV PATH=/:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/usr/libexec/ferry \
    FERRY_CONTAINER=true \
    FERRY_DATA=/data \
    FERRY_LISTEN=0.0.0.0:7700 \
    FERRY_GOSSIP=0.0.0.0:7701 \
    FERRY_HTTP=0.0.0.0:7702
VOLUME /data
EXPOSE 7700 7701/tcp 7701/udp 7702 7703 7704 5672 15672 9324 9325 4566
HEALTHCHECK --interval=2s --timeout=3s --start-period=20s --retries=5 CMD ["/usr/libexec/ferry/health"]
STOPSIGNAL SIGTERM
ENTRYPOINT ["/ferry"]
# This runs `dev`, or `server` if the container has the settings or the data of one.
CMD ["container"]
