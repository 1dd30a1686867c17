import java.time.Duration;
import leasehold.Client;

class Importer {
    public static void main(String[] args) throws InterruptedException {
        try (var client = Client.connect()) {
            client.request("importer").progressTimeout(Duration.ofSeconds(30)).acquire().run(lock -> {
                for (int batch = 0; batch < 3; batch++) {
                    lock.setValue("batch " + batch);  // others can read how far the work is
                    lock.progress();
                }
            });
        }
    }
}
