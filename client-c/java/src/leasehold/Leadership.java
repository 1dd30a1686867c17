package leasehold;

/** The state of an election, from {@link Client#observe}. */
public sealed interface Leadership {
    /**
     * A candidate leads.
     *
     * @param value what the elected leader has published, such as its address
     * @param token its fencing token
     * @param label the label of its client
     */
    record Leader(String value, long token, String label) implements Leadership {}

    /** Nobody leads. */
    record Vacant() implements Leadership {}

    /** No reachable node knows who leads. */
    record Unknown() implements Leadership {}
}
