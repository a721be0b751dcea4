# kuik's image, for people who build with Docker or Podman: docker build --tag registry.example/team/kube-image-keeper:1 .
# `make image` and `make install` need neither, and make a smaller image with the same programs, user and directories.
FROM docker.io/library/rust:1.100-bookworm AS build
ARG PROFILE=release
# For --version: --build-arg KUIK_COMMIT="$(git rev-parse --short=8 HEAD)"
ARG KUIK_COMMIT
WORKDIR /kuik
COPY . .
RUN --mount=type=cache,target=/cache KUIK_CACHE=/cache make build PROFILE="$PROFILE" \
  && KUIK_CACHE=/cache tools/with-env cargo xtask licences >THIRD-PARTY-LICENSES

FROM docker.io/library/debian:bookworm-slim
RUN useradd --uid 65532 --user-group --home-dir /tmp nonroot && install -d -o nonroot -g nonroot /run/kuik /var/lib/kuik
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /kuik/bin/ /usr/bin/
COPY --from=build /kuik/LICENSE /kuik/THIRD-PARTY-LICENSES /usr/share/doc/kuik/
USER 65532:65532
