package leasehold;

import static java.lang.foreign.ValueLayout.JAVA_LONG;

import java.lang.foreign.Arena;
import java.lang.foreign.FunctionDescriptor;
import java.lang.foreign.Linker;
import java.lang.foreign.MemorySegment;
import java.lang.invoke.MethodHandles;
import java.util.function.Consumer;

/**
 * A handler that the C library calls on the calling thread. An exception that escaped into C would
 * abort the JVM, so it is kept until the C function has returned.
 */
final class Upcall {
    private static final ThreadLocal<Upcall> CURRENT = new ThreadLocal<>();
    private static final MemorySegment STUB = stub();

    private final Struct.Layout layout;
    private final Consumer<Struct> handler;
    private Throwable thrown;

    Upcall(Struct.Layout layout, Consumer<Struct> handler) {
        this.layout = layout;
        this.handler = handler;
    }

    /** Calls a function whose next parameters are a handler and its context. */
    void passTo(Native function, Object... arguments) {
        CURRENT.set(this);
        try {
            function.call(Native.append(Native.append(arguments, STUB), MemorySegment.NULL));
        } finally {
            CURRENT.remove();
        }
        if (thrown != null) {
            throw Threads.unchecked(thrown);
        }
    }

    /** Takes its pointers as integers, so that nothing is allocated outside the try block. */
    private static void receive(long struct, long context) {
        Upcall upcall = CURRENT.get();
        try {
            upcall.handler.accept(upcall.layout.at(struct));
        } catch (Throwable e) {
            upcall.thrown = e;
        }
    }

    @SuppressWarnings("restricted")
    private static MemorySegment stub() {
        var descriptor = FunctionDescriptor.ofVoid(JAVA_LONG, JAVA_LONG);
        try {
            var target = MethodHandles.lookup()
                    .findStatic(Upcall.class, "receive", descriptor.toMethodType());
            return Linker.nativeLinker().upcallStub(target, descriptor, Arena.global());
        } catch (ReflectiveOperationException e) {
            throw new AssertionError(e);
        }
    }
}
