import leasehold.LockLostException;
import leasehold.testing.TestNode;

public class JobTest {
    public static void main(String[] arguments) throws Exception {
        try (var node = TestNode.start()) {
            node.client().lock("jobs/nightly").run(lock -> {
                node.lose(lock.key());
                Thread.sleep(60_000);  // your job goes here
                throw new AssertionError("the job went on without its lock");
            });
        } catch (LockLostException expected) {
            System.out.println("the job stopped");
        }
    }
}
