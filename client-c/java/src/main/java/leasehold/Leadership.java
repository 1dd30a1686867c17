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
    record Leader(String value, long token, String label) implements Leadership {
        /** {@return the value as text} Bytes that are not UTF-8 become replacement characters. */
        @Override
        public String value() {
            return Text.unpackText(value);
        }

        /** {@return a copy of the value's exact bytes} */
        public byte[] valueBytes() {
            return Text.unpackBytes(value);
        }
    }

    /** Nobody leads. */
    record Vacant() implements Leadership {}

    /** No reachable node knows who leads. */
    record Unknown() implements Leadership {}
}
