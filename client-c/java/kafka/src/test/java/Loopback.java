import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.ServerSocket;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;

/** The addresses of the tests' servers. */
final class Loopback {
    /** Not 127.0.0.1, where any outgoing connection could take a port that was just found free. */
    static final String HOST = "127.0.0.92";

    private static final Set<Integer> USED_PORTS = ConcurrentHashMap.newKeySet();

    /** Listens on a port that this class has not returned before. */
    static ServerSocket listen() throws IOException {
        while (true) {
            var listener = new ServerSocket(0, 0, InetAddress.getByName(HOST));
            if (USED_PORTS.add(listener.getLocalPort())) {
                return listener;
            }
            listener.close();
        }
    }

    static InetSocketAddress freeAddress() throws IOException {
        try (var listener = listen()) {
            return new InetSocketAddress(HOST, listener.getLocalPort());
        }
    }

    static String text(InetSocketAddress address) {
        return HOST + ":" + address.getPort();
    }
}
