package leasehold;

import java.time.Duration;
import java.util.Objects;

/** Checks the arguments that would silently change their meaning on the way to C. */
final class Arguments {
    /** Longer than any process runs, and safe to convert to nanoseconds. */
    private static final Duration LONGEST = Duration.ofDays(100 * 365);

    private Arguments() {}

    /** Rejects a string that UTF-8 cannot represent. */
    static String unicode(String name, String text) {
        Objects.requireNonNull(text, name);
        for (int i = 0; i < text.length(); i = text.offsetByCodePoints(i, 1)) {
            if (Character.getType(text.codePointAt(i)) == Character.SURROGATE) {
                throw new IllegalArgumentException(name + " has a lone surrogate at index " + i);
            }
        }
        return text;
    }

    /** Also rejects a string that C would cut short. */
    static String text(String name, String text) {
        if (unicode(name, text).indexOf(0) >= 0) {
            throw new IllegalArgumentException(name + " has a NUL character");
        }
        return text;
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
