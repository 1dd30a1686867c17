package leasehold;

import java.io.IOException;
import java.io.InputStream;
import java.lang.StackWalker.StackFrame;
import java.lang.classfile.Attributes;
import java.lang.classfile.ClassFile;
import java.lang.classfile.Instruction;
import java.lang.classfile.MethodModel;
import java.lang.classfile.Opcode;
import java.lang.classfile.attribute.CodeAttribute;
import java.lang.classfile.instruction.BranchInstruction;
import java.lang.classfile.instruction.InvokeInstruction;
import java.lang.classfile.instruction.LoadInstruction;
import java.lang.classfile.instruction.LookupSwitchInstruction;
import java.lang.classfile.instruction.ReturnInstruction;
import java.lang.classfile.instruction.TableSwitchInstruction;
import java.lang.classfile.instruction.ThrowInstruction;
import java.util.HashSet;
import java.util.Iterator;
import java.util.Set;
import java.util.stream.Stream;

/**
 * Tells a {@code close} whether an exception is passing through its caller.
 *
 * <p>Java gives a resource no sign of that. But try-with-resources and {@code finally} are compiled to two calls, and
 * the one for exceptions leads straight to a {@code throw}. So the place of the call tells. A call counts as a normal one if
 * its class cannot be read, an agent has rewritten that, or the heap is full.
 */
final class Unwinding {
    private static final StackWalker WALKER = StackWalker.getInstance(StackWalker.Option.RETAIN_CLASS_REFERENCE);

    private record Place(String method, String descriptor, int offset) {}

    /** For each class, its calls of a {@code close} that lead to a {@code throw}. */
    private static final ClassValue<Set<Place>> BEFORE_THROWS = new ClassValue<>() {
        @Override
        protected Set<Place> computeValue(Class<?> type) {
            Set<Place> places = new HashSet<>();
            try (InputStream file = type.getResourceAsStream("/" + type.getName().replace('.', '/') + ".class")) {
                if (file != null) {
                    ClassFile.of().parse(file.readAllBytes()).methods().forEach(method -> collect(method, places));
                }
            } catch (IOException | IllegalArgumentException e) {
                // The places that were found remain true.
            }
            return places;
        }
    };

    private Unwinding() {}

    static boolean isUnderWay() {
        try {
            return WALKER.walk(Unwinding::leadsToThrow);
        } catch (VirtualMachineError e) {
            return false;
        }
    }

    /** Looks through wrappers, such as another resource's {@code close} or Kotlin's {@code closeFinally}. */
    private static boolean leadsToThrow(Stream<StackFrame> stack) {
        for (Iterator<StackFrame> frames = stack.iterator(); frames.hasNext();) {
            StackFrame frame = frames.next();
            Class<?> type = frame.getDeclaringClass();
            if (type == Unwinding.class || type == Lock.class) {
                continue;
            }
            Set<Place> places = BEFORE_THROWS.get(type);
            if (places.contains(new Place(frame.getMethodName(), frame.getDescriptor(), frame.getByteCodeIndex()))) {
                return true;
            }
            if (!isClose(frame.getMethodName())) {
                break;
            }
        }
        return false;
    }

    private static boolean isClose(String method) {
        return method.startsWith("close");
    }

    private static void collect(MethodModel method, Set<Place> places) {
        CodeAttribute code = method.findAttribute(Attributes.code()).orElse(null);
        if (code == null) {
            return;
        }
        var atOffset = new Instruction[code.codeLength()];
        int offset = 0;
        for (var element : code) {
            if (element instanceof Instruction instruction) {
                atOffset[offset] = instruction;
                offset += instruction.sizeInBytes();
            }
        }
        for (offset = 0; offset < atOffset.length; offset++) {
            if (atOffset[offset] instanceof InvokeInstruction call && isClose(call.name().stringValue())
                    && reachesThrow(code, atOffset, offset)) {
                places.add(new Place(method.methodName().stringValue(), method.methodType().stringValue(), offset));
            }
        }
    }

    /** A condition or a loop on the way means that the program goes on. */
    private static boolean reachesThrow(CodeAttribute code, Instruction[] atOffset, int start) {
        Instruction previous = null;
        for (int offset = start; offset < atOffset.length;) {
            Instruction instruction = atOffset[offset];
            switch (instruction) {
                case ThrowInstruction _ -> {
                    return previous instanceof LoadInstruction; // A new exception comes after a success.
                }
                case BranchInstruction jump -> {
                    int target = code.labelToBci(jump.target());
                    if (jump.opcode() != Opcode.GOTO || target <= offset) {
                        return false;
                    }
                    offset = target;
                }
                case ReturnInstruction _, TableSwitchInstruction _, LookupSwitchInstruction _ -> {
                    return false;
                }
                default -> offset += instruction.sizeInBytes();
            }
            previous = instruction;
        }
        return false;
    }
}
