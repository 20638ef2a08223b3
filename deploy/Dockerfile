# Build with `make image`, which prepares the build context: a static binary with its links, CA certificates, a user and notices.
FROM scratch
COPY root/ /
# A new volume takes its owner from this directory.
COPY --chown=65532:65532 state/ /var/lib/kagami/
ENV PATH=/usr/local/bin
USER 65532:65532
# The default log.dirs is "data" in the working directory.
WORKDIR /var/lib/kagami
VOLUME /var/lib/kagami
EXPOSE 9094 9644
ENTRYPOINT ["kagami"]
CMD ["server"]
