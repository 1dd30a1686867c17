package leasehold;

/** A number as the key of a map. Unlike a {@link Long}, one object can serve many look-ups. */
final class Id {
    long value;

    Id(long value) {
        this.value = value;
    }

    @Override
    public boolean equals(Object other) {
        return other instanceof Id id && id.value == value;
    }

    @Override
    public int hashCode() {
        return (int) value;
    }
}
