# Build it beside the server's archive: docker build -t leasehold:0.12.0 target/dist
# Any base with glibc 2.28 or newer and a shell will do.
ARG BASE=debian:12-slim

FROM $BASE AS archive
ADD leasehold-[0-9]*-linux-*.tar.gz /archive/
RUN mv /archive/*-"$(uname -m)" /programs
# Backups to an HTTPS store need CA certificates: those of the base, or else Mozilla's (MPL-2.0).
COPY ca-certificates.crt /mozilla.crt
RUN mkdir /additions && if [ -z "$(ls /etc/ssl/certs 2>/dev/null)" ]; then \
        install -D -m 644 /mozilla.crt /additions/ssl/certs/ca-certificates.crt; fi

FROM $BASE
COPY --from=archive /programs /usr/local
COPY --from=archive /additions /etc
# A new volume gets the owner of this directory.
RUN install -d -m 700 -o 7400 -g 7400 /var/lib/leasehold
USER 7400:7400
VOLUME /var/lib/leasehold
EXPOSE 7400 7401 7402
ENTRYPOINT ["leaseholdd"]
CMD ["start", "--config", "/etc/leasehold/config.toml"]
