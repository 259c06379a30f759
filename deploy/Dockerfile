# Builds the Meridian image from source (needs access to a registry): docker build --file deploy/Dockerfile --tag meridian .
# `make image` builds the same image from locally built binaries, without a registry.
FROM rust:1-bookworm AS build
WORKDIR /src
COPY . .
RUN deploy/prerequisites.sh && \
    ROCKSDB_LIB_DIR=$(deploy/rocksdb.sh) ROCKSDB_STATIC=1 cargo build --release --locked \
        -p meridian-cli -p meridian-node --bin kv --bin kv-node && \
    deploy/image.sh root /image target/release

FROM scratch
COPY --from=build /image/root/ /
COPY --from=build --chown=65532:65532 /image/owned/ /
USER 65532:65532
VOLUME /data
EXPOSE 7400 7401 7402
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s CMD ["/bin/kv", "health", "--local", "--timeout", "3s"]
ENTRYPOINT ["/bin/kv-node"]
