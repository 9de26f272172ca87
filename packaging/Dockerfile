# Builds the same images as `make image`, on a machine with a container engine but without Rust:
#
#   docker build --file packaging/Dockerfile --tag quorate .
#   docker run --publish 127.0.0.1:2379:2379 --volume quorate:/var/lib/quorate quorate \
#       quorate --listen-client-urls=http://0.0.0.0:2379 --advertise-client-urls=http://localhost:2379
#
# With `--target etcd` it builds the image that takes the place of etcd's.
FROM rust:1.95-bookworm AS build
WORKDIR /source
COPY . .
RUN cargo build --profile dist --locked -p quorate && packaging/image.py --root target/dist/quorate /image

FROM scratch AS etcd
COPY --from=build /image /
USER 0
WORKDIR /var/etcd/
WORKDIR /var/lib/etcd/
EXPOSE 2379 2380
ENV PATH=/usr/local/bin:/usr/bin
CMD ["/usr/local/bin/etcd"]

FROM scratch
COPY --from=build /image /
COPY --from=build --chown=65532:65532 /image/var/lib/quorate /var/lib/quorate
USER 65532:65532
WORKDIR /var/lib/quorate
VOLUME /var/lib/quorate
EXPOSE 2379 2380
ENV PATH=/usr/local/bin:/usr/bin
CMD ["quorate"]
