# Builds an image of Roost from source: docker build --tag roost --build-arg ROOST_COMMIT=$(git rev-parse --short HEAD) .
# It has the programs, the user and the settings of the smaller image that scripts/package builds without Docker.
FROM rust:1.100-bookworm AS build
ARG ROOST_COMMIT=unknown
WORKDIR /roost
COPY . .
RUN scripts/package --output /dist --uncompressed archive \
    && mkdir /staged \
    && tar --extract --strip-components=1 --directory /staged --file /dist/roost-*.tar

FROM debian:bookworm-slim
# Stores need the public CAs, and the health check of Compose needs wget.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates wget \
    && rm -rf /var/lib/apt/lists/* \
    && groupadd --gid 65532 roost \
    && useradd --uid 65532 --gid roost --home-dir /var/lib/roost --no-log-init roost \
    && install -d -m 700 -o roost -g roost /var/lib/roost
COPY --from=build /staged/bin /usr/bin
COPY --from=build /staged/share/doc /usr/share/doc
COPY scripts/deploy/image/roost.yaml /etc/roost/
USER 65532:65532
VOLUME /var/lib/roost
EXPOSE 19530 22125 23125 9091
ENTRYPOINT ["roostd"]
CMD ["--config", "/etc/roost/roost.yaml"]
