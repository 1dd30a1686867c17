import java.io.DataInputStream;
import java.io.IOException;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.kafka.common.protocol.ApiKeys;
import org.apache.kafka.common.requests.RequestHeader;

/** Catches requests on their way to the broker, so that a fault hits a chosen step of a leader. */
final class Traps implements Proxy.Handler {
    /** Holds one request back, and with it the rest of its connection. */
    static final class Trap {
        private final CompletableFuture<String> clientId = new CompletableFuture<>();
        private final CompletableFuture<Void> opened = new CompletableFuture<>();
        private final CompletableFuture<Void> answered = new CompletableFuture<>();

        String awaitClientId() throws Exception {
            Patience.await("a request for the trap", clientId::isDone);
            return clientId.join();
        }

        /** Returns when the broker has handled the request, even if its client is dead. */
        void deliver() throws Exception {
            opened.complete(null);
            Patience.await("the broker's answer", answered::isDone);
        }
    }

    private final Map<ApiKeys, Trap> traps = new ConcurrentHashMap<>();

    Trap catchNext(ApiKeys kind) {
        var trap = new Trap();
        traps.put(kind, trap);
        return trap;
    }

    /** Passes on one request at a time, which is also how a broker serves a connection. */
    @Override
    public void serve(Socket client, Socket broker) throws IOException {
        while (true) {
            byte[] request = receive(client);
            var header = RequestHeader.parse(ByteBuffer.wrap(request));
            Trap trap = traps.remove(header.apiKey());
            if (trap != null) {
                trap.clientId.complete(header.clientId());
                trap.opened.join();
            }
            send(broker, request);
            byte[] answer = receive(broker);
            if (trap != null) {
                trap.answered.complete(null);
            }
            send(client, answer);
        }
    }

    private static byte[] receive(Socket socket) throws IOException {
        var stream = new DataInputStream(socket.getInputStream());
        var frame = new byte[stream.readInt()];
        stream.readFully(frame);
        return frame;
    }

    private static void send(Socket socket, byte[] frame) throws IOException {
        var buffer = ByteBuffer.allocate(Integer.BYTES + frame.length).putInt(frame.length);
        socket.getOutputStream().write(buffer.put(frame).array());
    }
}
