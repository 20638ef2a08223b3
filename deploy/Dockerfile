# Build from the repository's root: docker build -f deploy/Dockerfile --build-arg VERSION=v0.1.0 -t kagami .
FROM --platform=$BUILDPLATFORM golang:1.26 AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
ARG TARGETOS TARGETARCH VERSION=v0.0.0-unknown
RUN CGO_ENABLED=0 GOOS=$TARGETOS GOARCH=$TARGETARCH make build BIN=/out/bin VERSION=$VERSION && mkdir /out/state
RUN deploy/packaging/notices.sh > /out/THIRD-PARTY-NOTICES.txt

FROM gcr.io/distroless/static-debian12:nonroot
COPY --from=build /out/bin/ /usr/local/bin/
COPY --from=build /out/THIRD-PARTY-NOTICES.txt /usr/share/doc/kagami/
COPY --from=build --chown=65532:65532 /out/state /var/lib/kagami
USER 65532:65532
# The default log.dirs is "data" in the working directory.
WORKDIR /var/lib/kagami
VOLUME /var/lib/kagami
EXPOSE 9094 9644
ENTRYPOINT ["kagami"]
CMD ["server"]
