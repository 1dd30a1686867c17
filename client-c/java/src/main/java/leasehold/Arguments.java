package leasehold;

import java.time.Duration;
import java.util.Objects;

/** Checks the arguments that would silently change their meaning on the way to C. */
final class Arguments {
    /** Longer than any process runs, and safe to convert to nanoseconds. */
    private static final Duration LONGEST = Duration.ofDays(100 * 365);

    private Arguments() {}

    /** Rejects a string that C would cut short, or that UTF-8 cannot represent. */
    static String text(String name, String text) {
        Objects.requireNonNull(text, name);
        if (text.indexOf(0) >= 0 || !Text.decode(Text.encode(text)).equals(text)) {
            throw new IllegalArgumentException(name + " has a NUL character or a lone surrogate");
        }
        return text;
    }

    static byte[] encoded(String name, String text) {
        return Text.encode(text(name, text));
    }

    /** Rounds up, because 0 means "do not wait" or "use the default". */
    static long millis(String name, Duration duration) {
        if (Objects.requireNonNull(duration, name).isNegative()) {
            throw new IllegalArgumentException(name + " must not be negative: " + duration);
        }
        return (duration.compareTo(LONGEST) > 0 ? LONGEST : duration).plusNanos(999_999).toMillis();
    }

    static int positive(String name, int number) {
        if (number < 1) {
            throw new IllegalArgumentException(name + " must be at least 1: " + number);
        }
        return number;
    }
}
