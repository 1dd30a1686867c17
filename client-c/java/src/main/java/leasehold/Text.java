package leasehold;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.Arrays;

/**
 * Converts between strings and the bytes of the C library.
 *
 * <p>The public records keep a value in a string, and cannot gain a component for its bytes: that
 * would break record patterns. So a value that is not UTF-8 is <em>packed</em>, with one low
 * surrogate for each byte. No text begins with a low surrogate.
 */
final class Text {
    private Text() {}

    static byte[] encode(String text) {
        return text.getBytes(UTF_8);
    }

    static String decode(byte[] bytes) {
        return new String(bytes, UTF_8);
    }

    /** Returns a string from which {@link #unpackBytes} restores any bytes. */
    static String pack(byte[] value) {
        String text = decode(value);
        if (Arrays.equals(encode(text), value)) {
            return text;
        }
        var packed = new char[value.length];
        for (int i = 0; i < value.length; i++) {
            packed[i] = (char) (Character.MIN_LOW_SURROGATE + Byte.toUnsignedInt(value[i]));
        }
        return new String(packed);
    }

    static byte[] unpackBytes(String value) {
        if (!isPacked(value)) {
            return encode(value);
        }
        var bytes = new byte[value.length()];
        for (int i = 0; i < bytes.length; i++) {
            bytes[i] = (byte) value.charAt(i);
        }
        return bytes;
    }

    static String unpackText(String value) {
        return isPacked(value) ? decode(unpackBytes(value)) : value;
    }

    private static boolean isPacked(String value) {
        return value != null && !value.isEmpty() && Character.isLowSurrogate(value.charAt(0));
    }
}
