import java.io.BufferedReader;
import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.InputStream;
import java.io.InputStreamReader;
import java.io.OutputStream;
import java.io.PrintStream;
import java.lang.reflect.Field;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Base64;
import java.util.List;
import java.util.Map;

/**
 * Runs Kafka's command-line tools sequentially in one JVM: {@code Host JAR...}. Each input line is a request
 * that holds the tool's standard input, class and arguments in base64. Each output line holds the exit code,
 * standard output and standard error. The jars are reloaded for every request, because the tools keep state in
 * static fields.
 */
public final class Host {
    private static final PrintStream RESPONSES = System.out;
    private static volatile OutputStream out = OutputStream.nullOutputStream();
    private static volatile OutputStream err = OutputStream.nullOutputStream();
    private static volatile Integer ended;
    private static final List<Runnable> HOOKS = new ArrayList<>();

    private Host() {
    }

    /** Thrown when a tool tries to exit the JVM. */
    private static final class Ended extends Error {
        private static final long serialVersionUID = 1L;

        Ended(int code) {
            super("exit " + code);
        }
    }

    /** Intercepts Kafka's Exit class, whose package differs between releases. */
    private static void interceptExits() throws ReflectiveOperationException {
        Class<?> exit;
        try {
            exit = Class.forName("org.apache.kafka.common.utils.internals.Exit");
        } catch (ClassNotFoundException e) {
            exit = Class.forName("org.apache.kafka.common.utils.Exit");
        }
        for (Method set : exit.getMethods()) {
            switch (set.getName()) {
                case "setExitProcedure", "setHaltProcedure", "setShutdownHookAdder" -> {
                    Class<?> kind = set.getParameterTypes()[0];
                    set.invoke(null, Proxy.newProxyInstance(kind.getClassLoader(), new Class<?>[] {kind}, (proxy, method, args) -> {
                        if (args[0] instanceof Integer code) {
                            end(code);
                        }
                        HOOKS.add((Runnable) args[1]);
                        return null;
                    }));
                }
                default -> { }
            }
        }
    }

    /** Records only the first exit code, because some tools catch the error and exit again. */
    private static void end(int code) {
        if (ended == null) {
            ended = code;
        }
        throw new Ended(code);
    }

    /** Returns a stream that writes to the current request's buffer. */
    private static PrintStream forward(boolean errors) {
        return new PrintStream(new OutputStream() {
            @Override
            public void write(int b) {
                write(new byte[] {(byte) b}, 0, 1);
            }

            @Override
            public void write(byte[] b, int from, int length) {
                try {
                    (errors ? err : out).write(b, from, length);
                } catch (java.io.IOException e) {
                    throw new IllegalStateException(e);
                }
            }
        }, true, StandardCharsets.UTF_8);
    }

    public static void main(String[] jars) throws Exception {
        System.setOut(forward(false));
        System.setErr(forward(true));
        interceptExits();
        URL[] urls = Arrays.stream(jars).map(Host::url).toArray(URL[]::new);
        BufferedReader in = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = in.readLine(); line != null; line = in.readLine()) {
            List<String> call = new ArrayList<>();
            for (String part : line.split(" ", -1)) {
                call.add(new String(Base64.getDecoder().decode(part), StandardCharsets.UTF_8));
            }
            ByteArrayOutputStream capturedOut = new ByteArrayOutputStream();
            ByteArrayOutputStream capturedErr = new ByteArrayOutputStream();
            out = capturedOut;
            err = capturedErr;
            ended = null;
            int code = run(urls, call);
            System.out.flush();
            System.err.flush();
            Base64.Encoder encoder = Base64.getEncoder();
            RESPONSES.println(code + " " + encoder.encodeToString(capturedOut.toByteArray()) + " " + encoder.encodeToString(capturedErr.toByteArray()));
            RESPONSES.flush();
        }
        Runtime.getRuntime().halt(0);
    }

    private static URL url(String jar) {
        try {
            return Path.of(jar).toUri().toURL();
        } catch (java.net.MalformedURLException e) {
            throw new IllegalArgumentException(e);
        }
    }

    private static int run(URL[] urls, List<String> call) {
        InputStream before = System.in;
        System.setIn(new ByteArrayInputStream(call.get(0).getBytes(StandardCharsets.UTF_8)));
        try (URLClassLoader loader = new URLClassLoader(urls, Host.class.getClassLoader())) {
            Class<?> tool = Class.forName(call.get(1), true, loader);
            try {
                tool.getMethod("main", String[].class).invoke(null, (Object) call.subList(2, call.size()).toArray(String[]::new));
            } finally {
                List<Runnable> hooks = List.copyOf(HOOKS);
                HOOKS.clear();
                hooks.forEach(Host::hook);
                jvmHooks();
            }
            return ended == null ? 0 : ended;
        } catch (InvocationTargetException e) {
            if (ended != null) {
                return ended;
            }
            e.getCause().printStackTrace();
            return 1;
        } catch (ReflectiveOperationException | java.io.IOException e) {
            e.printStackTrace();
            return 1;
        } finally {
            System.setIn(before);
        }
    }

    /** Runs and removes the shutdown hooks that a tool registered directly with the JVM. */
    private static void jvmHooks() throws ReflectiveOperationException {
        Field field = Class.forName("java.lang.ApplicationShutdownHooks").getDeclaredField("hooks");
        field.setAccessible(true);
        for (Object hook : ((Map<?, ?>) field.get(null)).keySet().toArray()) {
            Thread thread = (Thread) hook;
            Runtime.getRuntime().removeShutdownHook(thread);
            thread.run();
        }
    }

    private static void hook(Runnable hook) {
        try {
            hook.run();
        } catch (RuntimeException | Ended e) {
            e.printStackTrace();
        }
    }
}
