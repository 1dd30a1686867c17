import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.util.concurrent.CompletableFuture;

/** One worker's way to a server. While it is cut, it is silent in both directions. */
final class Link implements AutoCloseable {
    private final Proxy proxy;
    private volatile CompletableFuture<Void> whole = CompletableFuture.completedFuture(null);

    Link(InetSocketAddress target) throws IOException {
        proxy = new Proxy(target, (client, server) -> {
            Proxy.inBackground(() -> carry(server, client));
            carry(client, server);
        });
    }

    String address() {
        return proxy.address();
    }

    void cut() {
        whole = new CompletableFuture<>();
    }

    void mend() {
        whole.complete(null);
    }

    @Override
    public void close() throws IOException {
        mend();
        proxy.close();
    }

    private void carry(Socket from, Socket to) throws IOException {
        var buffer = new byte[8192];
        for (int length; (length = from.getInputStream().read(buffer)) > 0; ) {
            whole.join();
            to.getOutputStream().write(buffer, 0, length);
        }
        to.shutdownOutput();
    }
}
