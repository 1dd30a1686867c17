package leasehold;

import static java.lang.foreign.ValueLayout.ADDRESS;
import static java.lang.foreign.ValueLayout.JAVA_BOOLEAN;
import static java.lang.foreign.ValueLayout.JAVA_BYTE;
import static java.lang.foreign.ValueLayout.JAVA_INT;
import static java.lang.foreign.ValueLayout.JAVA_LONG;

import java.lang.foreign.Arena;
import java.lang.foreign.FunctionDescriptor;
import java.lang.foreign.Linker;
import java.lang.foreign.MemoryLayout;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.SymbolLookup;
import java.lang.invoke.MethodHandle;
import java.lang.invoke.MethodHandles;
import java.lang.invoke.MethodType;
import java.util.Arrays;
import java.util.List;
import java.util.Locale;
import java.util.stream.Stream;

/**
 * The functions of {@code leasehold.h}. The constants are those that end in an error parameter.
 *
 * <p>A handle is a struct of one integer, which is passed like the integer itself. The C library
 * rejects stale handles, and all other memory lives for one call, so no race can crash the JVM.
 */
@SuppressWarnings("restricted")
enum Native {
    OPEN_WITH(ADDRESS, ADDRESS, JAVA_LONG, JAVA_LONG, ADDRESS),
    CLOSE(JAVA_LONG, JAVA_LONG),
    POOL_OPEN(JAVA_LONG, JAVA_LONG, ADDRESS),
    BEGIN(JAVA_LONG, ADDRESS, JAVA_LONG, ADDRESS, ADDRESS),
    AWAIT(JAVA_LONG, JAVA_LONG),
    RELEASE(JAVA_LONG, JAVA_LONG),
    ABANDON(JAVA_LONG),
    RESTART(JAVA_LONG),
    GRANT_OF(JAVA_LONG, JAVA_LONG, JAVA_LONG, ADDRESS),
    GET(JAVA_LONG, ADDRESS, JAVA_INT, JAVA_LONG, ADDRESS, ADDRESS),
    LIST(JAVA_LONG, ADDRESS, ADDRESS, JAVA_LONG, JAVA_INT, JAVA_LONG, ADDRESS, ADDRESS),
    JOIN(JAVA_LONG, ADDRESS, JAVA_INT, JAVA_LONG, JAVA_LONG, ADDRESS, JAVA_LONG, ADDRESS),
    LEAVE(JAVA_LONG),
    OBSERVE(JAVA_LONG, ADDRESS, JAVA_LONG, ADDRESS),
    WATCH_PREFIX(JAVA_LONG, ADDRESS, ADDRESS, JAVA_LONG, JAVA_LONG, ADDRESS),
    WATCH_END(JAVA_LONG),
    DISPATCH(JAVA_LONG, JAVA_LONG, ADDRESS, ADDRESS);

    static final long FOREVER = -1;

    private static final SymbolLookup LIBRARY = Library.load();
    private static final MethodHandle REMAINING = linkGetter("remaining_ns", JAVA_LONG, JAVA_LONG);
    private static final MethodHandle TOKEN = linkGetter("token", JAVA_LONG, JAVA_LONG);
    private static final MethodHandle FLOOR = linkGetter("floor", JAVA_LONG, JAVA_LONG);
    private static final MethodHandle WANTED = linkGetter("wanted", JAVA_BOOLEAN, JAVA_LONG);
    private static final MethodHandle STRERROR = linkGetter("strerror", JAVA_LONG, JAVA_INT);
    private static final List<MethodHandle> FUNCTIONS =
            Stream.of(values()).map(Native::link).toList();

    final MemoryLayout[] parameters;

    Native(MemoryLayout... parameters) {
        this.parameters = append(parameters, ADDRESS);
    }

    /** Calls the function, and returns null if it succeeds. */
    Failure attempt(Object... arguments) {
        try (var arena = Arena.ofConfined()) {
            Struct error = Struct.Layout.ERROR.allocate(arena);
            Object[] all = append(arguments, error.memory());
            for (int i = 0; i < all.length; i++) {
                if (all[i] instanceof String text) {
                    all[i] = arena.allocateFrom(text);
                } else if (all[i] instanceof byte[] bytes) {
                    all[i] = arena.allocateFrom(JAVA_BYTE, bytes);
                }
            }
            int code = (int) FUNCTIONS.get(ordinal()).invokeExact(all);
            if (code == 0) {
                return null;
            }
            return new Failure(code, error.memory().getString(error.offset("text")),
                    error.getInt("applied"));
        } catch (Throwable e) {
            throw Threads.unchecked(e);
        }
    }

    /** Calls the function, and throws if it fails. */
    void call(Object... arguments) {
        Failure failure = attempt(arguments);
        if (failure != null) {
            throw failure.toException();
        }
    }

    /** Calls a function whose next parameter receives a new handle, and returns that handle. */
    long create(Object... arguments) {
        try (var arena = Arena.ofConfined()) {
            var handle = arena.allocate(JAVA_LONG);
            call(append(arguments, handle));
            return handle.get(JAVA_LONG, 0);
        }
    }

    static long remainingNanos(long lock) {
        return read(REMAINING, lock);
    }

    static long token(long lock) {
        return read(TOKEN, lock);
    }

    static long floor(long lock) {
        return read(FLOOR, lock);
    }

    static boolean wanted(long lock) {
        return read(WANTED, lock) != 0;
    }

    static String strerror(int code) {
        var text = MemorySegment.ofAddress(read(STRERROR, code));
        return text.reinterpret(Integer.MAX_VALUE).getString(0);
    }

    static <T> T[] append(T[] array, T last) {
        T[] longer = Arrays.copyOf(array, array.length + 1);
        longer[array.length] = last;
        return longer;
    }

    private static long read(MethodHandle getter, long argument) {
        try {
            return (long) getter.invokeExact(argument);
        } catch (Throwable e) {
            throw Threads.unchecked(e);
        }
    }

    /** Links a function that cannot fail, for {@link #read}, which allocates nothing. */
    private static MethodHandle linkGetter(String name, MemoryLayout result, MemoryLayout input) {
        var type = MethodType.methodType(long.class, long.class);
        return MethodHandles.explicitCastArguments(link(name, result, input), type);
    }

    private MethodHandle link() {
        return link(name().toLowerCase(Locale.ROOT), JAVA_INT, parameters)
                .asSpreader(Object[].class, parameters.length);
    }

    private static MethodHandle link(String name, MemoryLayout result, MemoryLayout... parameters) {
        var symbol = LIBRARY.find("leasehold_" + name).orElseThrow(() -> new UnsatisfiedLinkError(
                "libleasehold has no leasehold_" + name + ". Upgrade it to the jar's version."));
        var descriptor = FunctionDescriptor.of(result, parameters);
        return Linker.nativeLinker().downcallHandle(symbol, descriptor);
    }
}
