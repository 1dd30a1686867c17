import java.util.concurrent.TimeUnit;
import leasehold.Client;

class Export {
    public static void main(String[] args) throws InterruptedException {
        try (var client = Client.connect()) {
            client.request("exports").permits(1, 3).acquireAsync()  // one of three permits
                    .orTimeout(30, TimeUnit.SECONDS)
                    .thenAccept(permit -> {
                        try (permit) {
                            System.out.println("exporting with fencing token " + permit.token());
                        }
                    })
                    .join();
        }
    }
}
