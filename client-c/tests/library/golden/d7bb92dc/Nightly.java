import leasehold.Client;

class Nightly {
    public static void main(String[] args) throws InterruptedException {
        try (var client = Client.connect(); var lock = client.lock("jobs/nightly")) {
            for (int record = 0; record < 3; record++) {
                lock.check();  // throws LockLostException if the lock is lost
                System.out.println("record " + record + ", fencing token " + lock.token());
            }
        }
    }
}
