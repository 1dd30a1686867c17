import leasehold.Client;
import leasehold.LockLostException;

class Scheduler {
    public static void main(String[] args) throws InterruptedException {
        try (var client = Client.connect()) {
            client.lead("scheduler", "10.0.0.7:8080").run(lock -> {
                System.out.println("leading with fencing token " + lock.token());
                Thread.sleep(100);  // your work goes here
            });
        } catch (LockLostException e) {
            System.out.println("no longer leading: " + e.getMessage());
        }
    }
}
