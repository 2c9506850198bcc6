# `make image` builds a static binary without the fault suite (build tag slim) and passes
# only that to the engine, so no base image is needed.
FROM scratch
COPY ferry /ferry
ENV PATH=/:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin \
    FERRY_CONTAINER=true \
    FERRY_DATA=/data \
    FERRY_LISTEN=0.0.0.0:7700 \
    FERRY_GOSSIP=0.0.0.0:7701 \
    FERRY_HTTP=0.0.0.0:7702
VOLUME /data
EXPOSE 7700 7701/tcp 7701/udp 7702 7703 7704 5672 15672 9324
HEALTHCHECK --interval=2s --timeout=3s --start-period=20s --retries=5 CMD ["/ferry", "health"]
STOPSIGNAL SIGTERM
ENTRYPOINT ["/ferry"]
# This runs `dev`, or `server` if the container has the settings or the data of one.
CMD ["container"]
