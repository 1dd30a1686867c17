package leasehold;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.io.IOException;
import leasehold.testing.TestNode;
import org.junit.jupiter.api.Test;

/** The helper for users' tests. */
final class TestNodeTest {
    @Test
    void takesANumberOfShardsAndClosesWhilePaused() throws Exception {
        assertThrows(IOException.class, () -> TestNode.startWithShards(65));
        try (var node = TestNode.startWithShards(4)) {
            assertEquals(0, node.client().get("free").holdersTotal());
            node.pause();
        }
    }
}
