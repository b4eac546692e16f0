import static java.time.Duration.ofDays;
import static java.time.Duration.ofSeconds;

import java.time.Duration;
import java.util.Map;
import org.apache.kafka.common.serialization.Serde;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KeyValue;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.*;

/** The jobs of `flowlog_jobs.py` as topologies. Only the needed fields go through a repartition. */
public final class Jobs {
    private static final Duration GRACE = ofSeconds(4);
    /** Behind a repartition, time follows the fastest partition, so a short grace loses records. */
    private static final Duration LONG_GRACE = ofDays(1);
    private static final Serde<String> TEXT = Serdes.String();
    private static final Serde<Long> LONG = Serdes.Long();

    public record Bid(
        long auction, long bidder, long price, String channel, String url, long date_time,
        String extra) {}
    public record Auction(
        long id, String item_name, String description, long initial_bid, long reserve,
        long date_time, long expires, long seller, long category) {}
    public record EuroBid(long auction, long bidder, long price, long date_time, String extra) {}
    public record Price(long auction, long price) {}
    public record Latest(
        long auction, long bidder, long price, String channel, String url, long date_time,
        String extra, long bids) {}

    public static void build(Run run, StreamsBuilder builder) {
        // Each record's timestamp is its event time.
        KStream<String, Bid> bids =
            builder.stream(run.source(), Consumed.with(TEXT, Json.of(Bid.class)));
        KStream<?, ?> answers = switch (run.job()) {
            case "q1" -> bids.mapValues(bid -> new EuroBid(
                bid.auction, bid.bidder, bid.price * 908 / 1000, bid.date_time, bid.extra));
            case "q2" -> bids.filter((id, bid) -> bid.auction % 123 == 0)
                .mapValues(bid -> new Price(bid.auction, bid.price));
            case "q5" -> q5(bids);
            case "q7" -> q7(bids);
            case "q11" -> q11(bids);
            case "q17" -> q17(bids);
            case "q4" -> q4(bids, builder.stream(
                run.source() + "-auctions", Consumed.with(TEXT, Json.of(Auction.class))));
            case "fold" -> fold(bids);
            case "frames" -> channelTotals(bids);
            case "large" -> latest(bids);
            case "restore" -> bids.groupByKey().count().toStream();
            case "live-sessions" -> liveSessions(bids);
            case "live-tables3" -> liveTables(bids, 3);
            case "live-tables30" -> liveTables(bids, 30);
            default -> throw new IllegalArgumentException(run.job());
        };
        answers.mapValues(value -> (Object) value)
            .to(run.target(), Produced.valueSerde(Json.of(Object.class)));
    }

    /** Counts only grow, so the greatest of their updates is the greatest count. */
    private static KStream<?, ?> q5(KStream<String, Bid> bids) {
        return bids.groupByKey()
            .windowedBy(TimeWindows.ofSizeAndGrace(ofSeconds(10), GRACE).advanceBy(ofSeconds(2)))
            .count()
            .toStream()
            .groupBy((key, count) -> key.window().start(), Grouped.with(LONG, LONG))
            .reduce(Math::max)
            .toStream().mapValues(count -> Map.of("bids", count));
    }

    private static KStream<?, ?> q7(KStream<String, Bid> bids) {
        return bids.map((id, bid) -> KeyValue.pair("all", bid.price))
            .groupByKey(Grouped.with(TEXT, LONG))
            .windowedBy(TimeWindows.ofSizeAndGrace(ofSeconds(10), LONG_GRACE))
            .reduce(Math::max)
            .toStream().mapValues(price -> Map.of("price", price));
    }

    private static KStream<?, ?> q11(KStream<String, Bid> bids) {
        return bids.map((id, bid) -> KeyValue.pair(Long.toString(bid.bidder), 1L))
            .groupByKey(Grouped.with(TEXT, LONG))
            .windowedBy(SessionWindows.ofInactivityGapAndGrace(ofSeconds(10), LONG_GRACE))
            .count()
            .toStream().mapValues(count -> count == null ? null : Map.of("bids", count));
    }

    private static KStream<?, ?> liveSessions(KStream<String, Bid> bids) {
        return bids.map((id, bid) -> KeyValue.pair(Long.toString(bid.bidder), bid.date_time))
            .groupByKey(Grouped.with(TEXT, LONG))
            .windowedBy(SessionWindows.ofInactivityGapAndGrace(ofSeconds(10), GRACE))
            .reduce(Math::max)
            .toStream().mapValues(last -> last == null ? null : Map.of("last", last));
    }

    private static KStream<?, ?> liveTables(KStream<String, Bid> bids, int count) {
        KGroupedStream<String, Long> times =
            bids.mapValues(bid -> bid.date_time).groupByKey(Grouped.with(TEXT, LONG));
        for (int number = 1; number < count; number++) {
            times.reduce(Math::max);
        }
        return times.reduce(Math::max).toStream().mapValues(last -> Map.of("last", last));
    }

    private static KStream<?, ?> q17(KStream<String, Bid> bids) {
        return bids.groupByKey()
            .windowedBy(TimeWindows.ofSizeAndGrace(ofDays(1), GRACE))
            .aggregate(() -> Longs.of(0, Long.MAX_VALUE, 0, 0),
                (id, bid, day) -> Longs.of(day[0] + 1, Math.min(day[1], bid.price),
                    Math.max(day[2], bid.price), day[3] + bid.price),
                Materialized.with(TEXT, Longs.SERDE))
            .toStream().mapValues(day -> Map.of("bids", day[0], "lowest", day[1],
                "highest", day[2], "total", day[3], "mean", (double) day[3] / day[0]));
    }

    /** An offer is a category and a price. A sum is a total and a count. */
    private static KStream<?, ?> q4(KStream<String, Bid> bids, KStream<String, Auction> auctions) {
        return auctions.mapValues(auction -> Longs.of(auction.category, auction.expires))
            .join(bids.mapValues(bid -> Longs.of(bid.price, bid.date_time)),
                (auction, bid) -> bid[1] <= auction[1] ? Longs.of(auction[0], bid[0]) : null,
                JoinWindows.ofTimeDifferenceAndGrace(ofSeconds(2), GRACE).before(Duration.ZERO),
                StreamJoined.with(TEXT, Longs.SERDE, Longs.SERDE))
            .filter((id, offer) -> offer != null)
            .groupByKey(Grouped.with(TEXT, Longs.SERDE))
            .reduce((best, offer) -> offer[1] > best[1] ? offer : best)
            .groupBy((id, best) -> KeyValue.pair(Long.toString(best[0]), best[1]),
                Grouped.with(TEXT, LONG))
            .aggregate(() -> Longs.of(0, 0),
                (category, price, sum) -> Longs.of(sum[0] + price, sum[1] + 1),
                (category, price, sum) -> Longs.of(sum[0] - price, sum[1] - 1),
                Materialized.with(TEXT, Longs.SERDE))
            .toStream().mapValues(sum -> Map.of("mean", (double) sum[0] / sum[1]));
    }

    private static KStream<?, ?> fold(KStream<String, Bid> bids) {
        return bids.groupByKey()
            .aggregate(() -> Longs.of(0, 0, 0), (id, bid, ranks) -> {
                ranks[bid.price < 10_000 ? 0 : bid.price < 1_000_000 ? 1 : 2]++;
                return ranks;
            }, Materialized.with(TEXT, Longs.SERDE))
            .toStream()
            .mapValues(ranks -> Map.of("low", ranks[0], "medium", ranks[1], "high", ranks[2]));
    }

    private static KStream<?, ?> channelTotals(KStream<String, Bid> bids) {
        return bids.filter((id, bid) -> bid.price >= 1_000)
            .map((id, bid) -> KeyValue.pair(bid.channel, bid.price))
            .groupByKey(Grouped.with(TEXT, LONG))
            .reduce(Long::sum)
            .toStream().mapValues(total -> Map.of("total", total));
    }

    private static KStream<?, ?> latest(KStream<String, Bid> bids) {
        return bids.groupByKey()
            .aggregate(() -> new Latest(0, 0, 0, "", "", 0, "", 0),
                (id, bid, before) -> new Latest(bid.auction, bid.bidder, bid.price, bid.channel,
                    bid.url, bid.date_time, bid.extra, before.bids + 1),
                Materialized.with(TEXT, Json.of(Latest.class)))
            .toStream();
    }
}
