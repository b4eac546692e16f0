import java.util.Map;

/** The arguments of one run, and the settings that both peers share. */
public record Run(
    String job, String bootstrap, String source, String target, String name, String folder,
    int threads, boolean onHeap) {

    /** The memory for all state of the job `large`, as in flowlog's program. */
    public static final long SMALL_CACHE_BYTES = 32 << 20;
    public static final Map<String, String> PRODUCER =
        Map.of("batch.size", "200000", "linger.ms", "100");
    public static final Map<String, String> CONSUMER = Map.of(
        "max.poll.records", "5000", "receive.buffer.bytes", "-1", "fetch.max.wait.ms", "100",
        "isolation.level", "read_committed", "interceptor.classes", "FirstRecords");

    public static Run parse(String line) {
        String[] words = line.split("\t");
        return new Run(words[0], words[1], words[2], words[3], words[4], words[5],
            Integer.parseInt(words[6]), words[7].equals("heap") && !words[0].equals("large"));
    }

    public boolean hasSmallCache() {
        return job.equals("large");
    }
}
