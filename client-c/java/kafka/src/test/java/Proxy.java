import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.ServerSocket;
import java.net.Socket;

/** Accepts connections on loopback, and opens one to the server for each. */
final class Proxy implements AutoCloseable {
    /** Carries bytes between the sockets, which are closed afterwards. */
    interface Handler {
        void serve(Socket client, Socket server) throws IOException;
    }

    /** Work that fails when one of its sockets is closed. */
    interface Task {
        void run() throws IOException;
    }

    private final ServerSocket listener = Loopback.listen();

    Proxy(InetSocketAddress server, Handler handler) throws IOException {
        inBackground(() -> {
            while (true) {
                Socket client = listener.accept();
                inBackground(() -> connect(client, server, handler));
            }
        });
    }

    String address() {
        return Loopback.HOST + ":" + listener.getLocalPort();
    }

    @Override
    public void close() throws IOException {
        listener.close();
    }

    static void inBackground(Task task) {
        var thread = new Thread(() -> {
            try {
                task.run();
            } catch (IOException expected) {
                // The peers learn of it through their own sockets.
            }
        });
        thread.setDaemon(true);
        thread.start();
    }

    private static void connect(Socket client, InetSocketAddress address, Handler handler)
            throws IOException {
        try (client; var server = new Socket(address.getAddress(), address.getPort())) {
            client.setTcpNoDelay(true);
            server.setTcpNoDelay(true);
            handler.serve(client, server);
        }
    }
}
