import leasehold.Client;

/** Waits for a lock, prints its own process id, and holds the lock until the end of its input. */
final class Holder {
    public static void main(String[] args) throws Exception {
        long pid = ProcessHandle.current().pid();
        try (var client = Client.connect()) {
            client.lock("standby");
            System.out.println(pid);
            System.in.read();
        }
    }
}
