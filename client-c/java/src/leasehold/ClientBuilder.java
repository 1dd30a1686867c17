package leasehold;

import static java.lang.foreign.ValueLayout.ADDRESS;

import java.lang.foreign.Arena;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Stream;

/**
 * The settings of a client, from {@link Client#builder}. A builder is not thread-safe.
 *
 * <p>Unless you set an address other than {@code LEASEHOLD_ENDPOINTS}, settings default to the
 * command line's variables: {@code LEASEHOLD_CLUSTER} and, unless the address names files, {@code
 * LEASEHOLD_CA}, {@code LEASEHOLD_CERT}, {@code LEASEHOLD_CERT_KEY} and {@code
 * LEASEHOLD_ACCESS_TOKEN_FILE}. The last three are ignored if you set a certificate or an access
 * token. An empty string or path turns a variable off.
 */
public final class ClientBuilder {
    private static final List<String> IDENTITY = List.of("cert", "cert-key", "access-token-file");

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
     * Sets how long locks stay taken after this process has died, or is paused or cut off.
     *
     * @param ttl from 1 second to 10 minutes; the default is 10 seconds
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
        return resolve(System.getenv()).connect();
    }

    /** {@return a future for {@link #connect}} */
    public CompletableFuture<Client> connectAsync() {
        return AsyncCall.supply(resolve(System.getenv())::connect, Client::close);
    }

    Resolved resolve(Map<String, String> environment) {
        String endpoints = environment.getOrDefault("LEASEHOLD_ENDPOINTS", "");
        String fallback = endpoints.isEmpty() ? "127.0.0.1:7400" : endpoints;
        var all = new HashMap<>(settings);
        // The variables describe one cluster, and other nodes may belong to another.
        if (address == null || address.equals(endpoints)) {
            for (String name : inheritedSettings(endpoints)) {
                String variable = "LEASEHOLD_" + name.toUpperCase(Locale.ROOT).replace('-', '_');
                all.putIfAbsent(name, environment.getOrDefault(variable, ""));
            }
        }
        all.values().removeIf(String::isEmpty);
        return new Resolved(address == null ? fallback : address, all, ttlMillis, timeoutMillis);
    }

    private List<String> inheritedSettings(String endpoints) {
        var inAddress = Stream.of(endpoints.split("[?&]")).skip(1)
                .map(option -> option.split("=", 2)[0]).toList();
        var names = new ArrayList<String>();
        if (!inAddress.contains("cluster")) {
            names.add("cluster");
        }
        if (!inAddress.contains("ca") && Collections.disjoint(inAddress, IDENTITY)) {
            names.add("ca");
            // A node refuses a client with two identities.
            if (Collections.disjoint(settings.keySet(), IDENTITY)) {
                names.addAll(IDENTITY);
            }
        }
        return names;
    }

    private ClientBuilder set(String name, String value) {
        settings.put(name, Arguments.text(name, value));
        return this;
    }

    /** A snapshot of the builder, with the environment applied. */
    record Resolved(
            String address, Map<String, String> settings, long ttlMillis, long timeoutMillis) {
        Client connect() throws InterruptedException {
            return Threads.call(Threads.LIFECYCLE, this::open, Client::closeAsync);
        }

        private Client open() {
            try (var arena = Arena.ofConfined()) {
                var array = arena.allocate(ADDRESS, settings.size());
                int count = 0;
                for (var setting : settings.entrySet()) {
                    var text = arena.allocateFrom(setting.getKey() + "=" + setting.getValue());
                    array.setAtIndex(ADDRESS, count++, text);
                }
                long handle = Native.OPEN_WITH.create(address, array, count, timeoutMillis);
                return new Client(handle, ttlMillis);
            }
        }
    }
}
