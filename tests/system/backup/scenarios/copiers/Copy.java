import java.nio.file.*;

/** Copies a file through a temporary one. */
class Copy {
    public static void main(String[] arguments) throws Exception {
        Path temporary = Files.copy(Path.of(arguments[0]), Path.of(arguments[1] + ".part"));
        Files.move(temporary, Path.of(arguments[1]), StandardCopyOption.ATOMIC_MOVE);
    }
}
