import java.io.*;
import java.nio.file.*;

public class Act {
    static Object held;

    static void hold(Object what) throws IOException {
        held = what;
        System.out.println("held");
        System.in.readAllBytes();
    }

    public static void main(String[] arguments) throws Exception {
        Path path = Path.of(arguments[1]);
        String text = System.getenv("TEXT").concat("\n");
        String pid = Long.toString(ProcessHandle.current().pid());

        switch (arguments[0]) {
            case "print" -> System.out.print(text);
            case "die" -> {
                System.out.print(text);
                new ProcessBuilder("kill", "-9", pid).start().waitFor();
            }
            case "save" -> Files.writeString(path, text);
            case "leave" -> new FileOutputStream(path.toFile()).write(text.getBytes());
            case "enter" -> hold(Files.writeString(path, pid.concat("\n")));
            case "claim" -> hold(Files.move(path, Path.of(arguments[2])));
            case "lock" -> hold(new RandomAccessFile(path.toFile(), "rw").getChannel().lock());
        }
        System.exit(0);
    }
}
