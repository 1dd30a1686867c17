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
    private static final String LOCAL_NODE = "127.0.0.1:7400";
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
        Threads.checkInterrupt();
        var resolved = resolve(System.getenv());
        var client = CompletableFuture.supplyAsync(() -> open(resolved), Threads.LIFECYCLE);
        try {
            return Threads.await(client);
        } catch (InterruptedException e) {
            client.thenAcceptAsync(Client::close, Threads.LIFECYCLE);
            throw e;
        }
    }

    /** Returns the settings with the environment applied. */
    Map<String, String> resolve(Map<String, String> environment) {
        String endpoints = environment.getOrDefault("LEASEHOLD_ENDPOINTS", "");
        var all = new HashMap<>(settings);
        // The variables describe one cluster, and other nodes may belong to another.
        if (address == null || address.equals(endpoints)) {
            for (String name : inheritedSettings(endpoints)) {
                String variable = "LEASEHOLD_" + name.toUpperCase(Locale.ROOT).replace('-', '_');
                all.putIfAbsent(name, environment.getOrDefault(variable, ""));
            }
        }
        all.values().removeIf(String::isEmpty);
        return all;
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

    private Client open(Map<String, String> resolved) {
        String endpoints = System.getenv().getOrDefault("LEASEHOLD_ENDPOINTS", "");
        String nodes = address != null ? address : endpoints.isEmpty() ? LOCAL_NODE : endpoints;
        try (var arena = Arena.ofConfined()) {
            var array = arena.allocate(ADDRESS, resolved.size());
            int count = 0;
            for (var setting : resolved.entrySet()) {
                var text = arena.allocateFrom(setting.getKey() + "=" + setting.getValue());
                array.setAtIndex(ADDRESS, count++, text);
            }
            long handle = Native.OPEN_WITH.create(nodes, array, count, timeoutMillis);
            return new Client(handle, ttlMillis);
        }
    }
}
