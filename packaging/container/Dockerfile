# docker build -f packaging/container/Dockerfile -t p2p-node .
FROM rust:1-slim-bookworm AS build
RUN apt-get update && apt-get install -y --no-install-recommends cmake g++ make && rm -rf /var/lib/apt/lists/*
WORKDIR /source
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/source/target \
    cargo build --locked --release -p p2p-node && install -D target/release/p2p-node /out/p2p-node \
    && install -d -o 65532 -g 65532 -m 700 /out/data

# ffmpeg and libheif make the thumbnails of videos and HEIC photos. The certificates are for backup targets, and for
# alerts over https.
FROM debian:bookworm-slim
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates ffmpeg libheif-examples tzdata \
    && rm -rf /var/lib/apt/lists/* \
    && groupadd --gid 65532 nonroot && useradd --uid 65532 --gid 65532 --create-home nonroot
USER 65532:65532
WORKDIR /home/nonroot
# rclone connects to backup targets. Debian's version is years old, and cloud providers change their APIs.
COPY --from=rclone/rclone:1 /usr/local/bin/rclone /usr/bin/rclone
COPY --from=build /out/p2p-node /usr/bin/p2p-node
COPY --from=build --chown=65532:65532 /out/data /data
ENV P2P_NODE_DATA_DIR=/data P2P_NODE_HTTP=off RCLONE_CONFIG=/data/rclone.conf
VOLUME /data
EXPOSE 4242/tcp 4242/udp
HEALTHCHECK CMD ["p2p-node", "status"]
ENTRYPOINT ["p2p-node"]
CMD ["daemon"]
