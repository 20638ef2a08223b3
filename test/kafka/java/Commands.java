import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.Map;

/** Runs the commands that a test appends to a file, one per line: {@code verb job key=value...}. */
final class Commands {
    private Commands() {}

    /** Executes one command. */
    interface Handler {
        void handle(String verb, String job, Map<String, String> settings) throws Exception;
    }

    /** Executes the commands in order until the process is killed. A failure is an error event of the command's job. */
    static void serve(Path file, Handler handler) throws Exception {
        for (int done = 0; ; Thread.sleep(20)) {
            String[] lines = Files.readString(file).split("\n", -1);
            for (; done < lines.length - 1; done++) { // The last element is an incomplete line.
                String[] words = lines[done].split(" +");
                Map<String, String> settings = new HashMap<>();
                for (int i = 2; i < words.length; i++) {
                    String[] pair = words[i].split("=", 2);
                    settings.put(pair[0], pair[1]);
                }
                try {
                    handler.handle(words[0], words[1], settings);
                } catch (Exception e) {
                    fail(words[1], e);
                }
            }
        }
    }

    /** Prints an event in the format of Client.java. */
    static void event(String job, String kind, String fields) {
        System.out.println("@" + System.currentTimeMillis() + " " + job + " " + kind + " " + fields);
    }

    /** Prints an error event with all causes of the failure. */
    static void fail(String job, Throwable failure) {
        StringBuilder causes = new StringBuilder();
        for (Throwable t = failure; t != null; t = t.getCause()) {
            causes.append(t.toString().lines().findFirst().orElse("")).append("; ");
        }
        event(job, "error", causes.toString());
    }
}
