# Builds an image with one node from the sources:
#
#     docker build --file packaging/Dockerfile --tag ringkeep .
#     docker run --volume ringkeep:/data --publish 127.0.0.1:7400:7400 \
#       --env RINGKEEP_CREATE=true --env RINGKEEP_LISTEN=0.0.0.0:7400 --env RINGKEEP_ADVERTISE=127.0.0.1:7400 --env RINGKEEP_INSECURE=true ringkeep
#
# All settings can be environment variables. RINGKEEP_INSECURE allows unencrypted traffic: use it only on your own machine. If
# others can connect, set up certificates instead.
FROM rust:1.100-slim-bookworm AS build
WORKDIR /src
COPY . .
RUN cargo build --release --locked --package ringkeep-server --features cloud

FROM debian:bookworm-slim
COPY --from=build /src/target/release/ringkeep /usr/local/bin/
RUN useradd --system --uid 7400 ringkeep && install --directory --owner ringkeep --mode 700 /data
USER 7400
VOLUME /data
ENV RINGKEEP_PATH=/data
EXPOSE 7400
ENTRYPOINT ["ringkeep"]
CMD ["serve"]
