import java.io.BufferedReader;
import java.io.InputStreamReader;

/** Runs one job after another. A line of input starts a job, and the next line stops it. */
public final class Main {
    public static void main(String[] arguments) {
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        System.out.println("ready");
        try {
            for (String line; (line = input.readLine()) != null;) {
                FirstRecords.expect();
                try (AutoCloseable job = Program.start(Run.parse(line))) {
                    input.readLine();
                }
                System.gc();
                System.out.println("ready");
            }
        } catch (Throwable error) {
            fail(error);
        }
        System.exit(0);
    }

    public static void fail(Throwable error) {
        error.printStackTrace();
        Runtime.getRuntime().halt(1);
    }
}
