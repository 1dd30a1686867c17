# Build it beside the server's archive: docker build -t leasehold:0.3.0 target/dist
# Any base with glibc 2.28 or newer and a shell will do.
ARG BASE=debian:12-slim

FROM $BASE AS archive
ADD leasehold-[0-9]*-linux-*.tar.gz /archive/
RUN mv /archive/* /programs

FROM $BASE
COPY --from=archive /programs /usr/local
# A new volume gets the owner of this directory.
RUN install -d -m 700 -o 7400 -g 7400 /var/lib/leasehold
USER 7400:7400
VOLUME /var/lib/leasehold
EXPOSE 7400 7401 7402
ENTRYPOINT ["leaseholdd"]
CMD ["start", "--config", "/etc/leasehold/config.toml"]
