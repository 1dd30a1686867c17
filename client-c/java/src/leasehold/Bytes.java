package leasehold;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.Arrays;

/** An immutable sequence of bytes: the value of a lock, or the cursor of a watch. */
public final class Bytes {
    static final Bytes EMPTY = new Bytes(new byte[0]);

    final byte[] array;

    Bytes(byte[] array) {
        this.array = array;
    }

    /**
     * {@return a copy of an array}
     * @param bytes the content
     */
    public static Bytes of(byte[] bytes) {
        return new Bytes(bytes.clone());
    }

    /**
     * {@return a string encoded as UTF-8}
     * @param text the content
     */
    public static Bytes of(String text) {
        return new Bytes(Arguments.unicode("text", text).getBytes(UTF_8));
    }

    /** {@return a copy of the bytes} */
    public byte[] toByteArray() {
        return array.clone();
    }

    /** {@return the bytes decoded as UTF-8} Malformed input becomes replacement characters. */
    @Override
    public String toString() {
        return new String(array, UTF_8);
    }

    @Override
    public boolean equals(Object other) {
        return other instanceof Bytes bytes && Arrays.equals(array, bytes.array);
    }

    @Override
    public int hashCode() {
        return Arrays.hashCode(array);
    }
}
