import java.time.Duration;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.utils.Bytes;
import org.apache.kafka.streams.KeyValue;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.EmitStrategy;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.Joined;
import org.apache.kafka.streams.kstream.KStream;
import org.apache.kafka.streams.kstream.KTable;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.kstream.Produced;
import org.apache.kafka.streams.kstream.SessionWindows;
import org.apache.kafka.streams.kstream.Suppressed;
import org.apache.kafka.streams.kstream.TimeWindows;
import org.apache.kafka.streams.kstream.WindowedSerdes;
import org.apache.kafka.streams.state.KeyValueStore;
import org.apache.kafka.streams.state.SessionStore;
import org.apache.kafka.streams.state.WindowStore;

/** The jobs as topologies, each with Kafka Streams' own defaults for stores and caches. */
public final class Jobs {
    private static final Duration WINDOW = Duration.ofMinutes(1);
    private static final Duration HOPPING = Duration.ofMinutes(5);
    private static final Duration GAP = Duration.ofMillis(29_995);
    private static final Duration RETENTION = Duration.ofHours(1);
    private static boolean said;

    public record Doubled(String user, int ms) {
    }

    public record User(String country) {
    }

    public record Visit(String user, int ms, String country) {
    }

    public static void build(String job, StreamsBuilder builder, String source, String target) {
        KStream<String, Event> events = builder.stream(source,
            Consumed.with(Serdes.String(), Json.of(Event.class))
                .withTimestampExtractor(new Event.Time()));
        switch (job) {
            case "map", "columns-map" -> map(events, target);
            case "filter" -> filter(events, target);
            case "count", "restore" -> count(events, target);
            case "tumbling" -> sum(events, target, TimeWindows.ofSizeWithNoGrace(WINDOW));
            case "hopping" ->
                sum(events, target, TimeWindows.ofSizeWithNoGrace(HOPPING).advanceBy(WINDOW));
            case "session" -> sessions(events, target);
            case "join" -> join(events, builder, source + "-users", target);
            case "rekey" -> rekey(events, target);
            case "columns" -> slowSums(events, target);
            default -> throw new IllegalArgumentException(job);
        }
    }

    private static void map(KStream<String, Event> events, String target) {
        events.mapValues(event -> {
            sayFirst();
            return new Doubled(event.user(), event.ms() * 2);
        }).to(target, Produced.with(Serdes.String(), Json.of(Doubled.class)));
    }

    private static void filter(KStream<String, Event> events, String target) {
        events.filter((user, event) -> {
            sayFirst();
            return event.ms() < 500;
        }).to(target, Produced.with(Serdes.String(), Json.of(Event.class)));
    }

    private static void count(KStream<String, Event> events, String target) {
        Materialized<String, Long, KeyValueStore<Bytes, byte[]>> store =
            Materialized.with(Serdes.String(), Serdes.Long());
        events.groupByKey(Grouped.with(Serdes.String(), Json.of(Event.class)))
            .aggregate(() -> 0L, (user, event, count) -> {
                sayFirst();
                return count + 1;
            }, store)
            .toStream()
            .to(target, Produced.with(Serdes.String(), Json.of(Long.class)));
    }

    private static void rekey(KStream<String, Event> events, String target) {
        Materialized<String, Long, KeyValueStore<Bytes, byte[]>> store =
            Materialized.with(Serdes.String(), Serdes.Long());
        events.groupBy((user, event) -> {
                sayFirst();
                return event.page();
            }, Grouped.with(Serdes.String(), Json.of(Event.class)))
            .aggregate(() -> 0L, (page, event, count) -> count + 1, store)
            .toStream()
            .to(target, Produced.with(Serdes.String(), Json.of(Long.class)));
    }

    private static void slowSums(KStream<String, Event> events, String target) {
        Materialized<String, Long, KeyValueStore<Bytes, byte[]>> store =
            Materialized.with(Serdes.String(), Serdes.Long());
        events.filter((user, event) -> {
                sayFirst();
                return event.ms() >= 100;
            })
            .map((user, event) -> KeyValue.pair(event.page(), (long) event.ms()))
            .groupByKey(Grouped.with(Serdes.String(), Serdes.Long()))
            .reduce(Long::sum, store)
            .toStream()
            .to(target, Produced.with(Serdes.String(), Json.of(Long.class)));
    }

    private static void join(
        KStream<String, Event> events, StreamsBuilder builder, String table, String target) {
        KTable<String, User> users =
            builder.table(table, Consumed.with(Serdes.String(), Json.of(User.class)));
        events.join(users, (event, user) -> {
                sayFirst();
                return new Visit(event.user(), event.ms(), user.country());
            }, Joined.with(Serdes.String(), Json.of(Event.class), Json.of(User.class)))
            .to(target, Produced.with(Serdes.String(), Json.of(Visit.class)));
    }

    /** Windows come out once, when they close; a jump of time must not make the store forget them. */
    private static void sum(KStream<String, Event> events, String target, TimeWindows windows) {
        Materialized<String, Long, WindowStore<Bytes, byte[]>> store =
            Materialized.with(Serdes.String(), Serdes.Long());
        events.groupByKey(Grouped.with(Serdes.String(), Json.of(Event.class)))
            .windowedBy(windows)
            .emitStrategy(EmitStrategy.onWindowClose())
            .aggregate(() -> 0L, (user, event, total) -> add(total, event),
                store.withRetention(RETENTION))
            .toStream()
            .to(target, Produced.with(
                WindowedSerdes.timeWindowedSerdeFrom(String.class, windows.size()),
                Json.of(Long.class)));
    }

    /** With `EmitStrategy.onWindowClose`, sessions were lost unless the store kept them for a day. */
    private static void sessions(KStream<String, Event> events, String target) {
        Materialized<String, Long, SessionStore<Bytes, byte[]>> store =
            Materialized.with(Serdes.String(), Serdes.Long());
        events.groupByKey(Grouped.with(Serdes.String(), Json.of(Event.class)))
            .windowedBy(SessionWindows.ofInactivityGapWithNoGrace(GAP))
            .aggregate(() -> 0L, (user, event, total) -> add(total, event),
                (user, earlier, later) -> earlier + later, store)
            .suppress(Suppressed.untilWindowCloses(Suppressed.BufferConfig.unbounded()))
            .toStream()
            .to(target, Produced.with(
                WindowedSerdes.sessionWindowedSerdeFrom(String.class), Json.of(Long.class)));
    }

    private static long add(long total, Event event) {
        sayFirst();
        return total + event.ms();
    }

    private static void sayFirst() {
        if (!said) {
            said = true;
            System.out.println("first " + System.currentTimeMillis() / 1000.0);
        }
    }
}
