package leasehold;

import java.nio.file.Path;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.FutureTask;

/**
 * The settings of a client, from {@link Client#builder}. A builder is not thread-safe.
 *
 * <p>Unless you set an address other than {@code LEASEHOLD_ENDPOINTS}, settings default to the
 * command line's variables: {@code LEASEHOLD_CLUSTER} and, unless the address names files, {@code
 * LEASEHOLD_CA}, {@code LEASEHOLD_CERT}, {@code LEASEHOLD_CERT_KEY} and {@code
 * LEASEHOLD_ACCESS_TOKEN_FILE}. The last three are ignored if you set a certificate or an access
 * token. An empty string or path turns a variable off.
 *
 * <p>If the path of a file is not ASCII, Java needs a UTF-8 locale, such as {@code LC_ALL=C.UTF-8}.
 */
public final class ClientBuilder {
    private static final long TTL_MILLIS_MIN = 250;
    private static final long TTL_MILLIS_MAX = 600_000;

    private final Map<String, String> settings = new HashMap<>();
    private String address;
    private long ttlMillis = 10_000;
    private long timeoutMillis = 10_000;

    ClientBuilder() {}

    /**
     * Sets the nodes. The default is {@code LEASEHOLD_ENDPOINTS}, or else {@code 127.0.0.1:7400}.
     *
     * @param address {@code HOST:PORT} pairs, separated by commas; one reachable node is enough
     * @return this builder
     */
    public ClientBuilder address(String address) {
        this.address = Arguments.text("address", address);
        return this;
    }

    /**
     * Sets how long locks stay taken after this process has died or is cut off. If the JVM stands
     * still, as in a long garbage collection, renewals go on for up to a tenth of the TTL.
     *
     * @param ttl from 1 second (250 ms with fast failover) to 10 minutes; the default is 10 seconds
     * @return this builder
     */
    public ClientBuilder ttl(Duration ttl) {
        ttlMillis = Arguments.millis("ttl", ttl);
        return this;
    }

    /**
     * Sets how long {@link #connect} tries.
     *
     * @param timeout the default is 10 seconds
     * @return this builder
     */
    public ClientBuilder connectTimeout(Duration timeout) {
        timeoutMillis = Arguments.millis("timeout", timeout);
        return this;
    }

    /**
     * Encrypts connections.
     *
     * @param file the certificate of the cluster's CA, in PEM format
     * @return this builder
     */
    public ClientBuilder ca(Path file) {
        return set("ca", file.toString());
    }

    /**
     * Identifies the client by a certificate.
     *
     * @param file the certificate, in PEM format
     * @param keyFile its private key, in PEM format
     * @return this builder
     */
    public ClientBuilder certificate(Path file, Path keyFile) {
        return set("cert", file.toString()).set("cert-key", keyFile.toString());
    }

    /**
     * Identifies the client by an access token.
     *
     * @param file contains the access token
     * @return this builder
     */
    public ClientBuilder accessTokenFile(Path file) {
        return set("access-token-file", file.toString());
    }

    /**
     * Refuses the nodes of any other cluster.
     *
     * @param cluster the cluster's name or id
     * @return this builder
     */
    public ClientBuilder cluster(String cluster) {
        return set("cluster", cluster);
    }

    /**
     * Sets what others see as the holder.
     *
     * @param label at most 128 bytes; the default is {@code java@HOST:PROCESS-ID}
     * @return this builder
     */
    public ClientBuilder label(String label) {
        return set("label", label);
    }

    /**
     * Connects, and returns once a node has answered.
     *
     * @return the client, which you must close
     * @throws UnavailableException if no node answers in time
     * @throws UnsatisfiedLinkError if the native library cannot be loaded
     * @throws InterruptedException if the thread is interrupted
     */
    public Client connect() throws InterruptedException {
        Threads.checkInterrupt();
        byte[] nodes = address == null ? null : Text.encode(address);
        var all = new StringBuilder();
        settings.forEach((name, value) -> all.append(name).append('=').append(value).append('\0'));
        var opening = new Opening(nodes, Text.encode(all.toString()), timeoutMillis, ttlMillis);
        Threads.daemon("leasehold-connect", opening).start();
        try {
            return Threads.await(opening);
        } catch (InterruptedException e) {
            if (opening.cancel(false)) {
                throw e;
            }
            Thread.currentThread().interrupt(); // The outcome came first.
            return Threads.await(opening);
        }
    }

    /**
     * Like {@link #connect}, but goes on in the background if no node answers in time. So a service
     * can start during an outage, while invalid settings and a node's refusal still fail here. An
     * unresolved host name counts as an outage.
     *
     * @return the client, which you must close
     * @throws InterruptedException if the thread is interrupted
     */
    public PendingClient connectOrKeepTrying() throws InterruptedException {
        // The C library checks the other settings before it connects, but this one only afterwards.
        if (ttlMillis < TTL_MILLIS_MIN || ttlMillis > TTL_MILLIS_MAX) {
            String text = "ttl_out_of_range: a TTL is 1 second to 10 minutes,"
                    + " or from 250 ms with --fast-failover";
            throw new Failure(ErrorCode.TTL_OUT_OF_RANGE, text).toException(null);
        }
        var copy = new ClientBuilder(); // The caller may go on to change this builder.
        copy.settings.putAll(settings);
        copy.address = address;
        copy.ttlMillis = ttlMillis;
        copy.timeoutMillis = timeoutMillis;
        return new PendingClient(copy);
    }

    private ClientBuilder set(String name, String value) {
        settings.put(name, Arguments.text(name, value));
        return this;
    }

    /** Opens a client, and closes it again if the task was cancelled meanwhile. */
    private static final class Opening extends FutureTask<Client> {
        Opening(byte[] address, byte[] settings, long timeoutMillis, long ttlMillis) {
            super(() -> {
                Library.load();
                return Client.of(Native.open(address, settings, timeoutMillis), ttlMillis);
            });
        }

        @Override
        protected void set(Client client) {
            super.set(client);
            if (isCancelled()) {
                client.close();
            }
        }
    }
}
