import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import io.apicurio.registry.resolver.ParsedSchemaImpl;
import io.apicurio.registry.resolver.SchemaLookupResult;
import io.apicurio.registry.resolver.SchemaParser;
import io.apicurio.registry.resolver.SchemaResolver;
import io.apicurio.registry.resolver.data.Record;
import io.apicurio.registry.resolver.strategy.ArtifactReference;
import io.apicurio.registry.resolver.strategy.ArtifactReferenceResolverStrategy;
import io.apicurio.registry.rest.client.RegistryClient;
import io.apicurio.registry.serde.avro.AvroKafkaDeserializer;
import io.apicurio.registry.serde.avro.AvroKafkaSerializer;
import java.math.BigDecimal;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import org.apache.avro.Conversions;
import org.apache.avro.Schema;
import org.apache.avro.SchemaCompatibility;
import org.apache.avro.data.TimeConversions;
import org.apache.avro.generic.GenericData;
import org.apache.avro.generic.GenericRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** BOOTSTRAP REGISTRY SCHEMA write|read: writes one order, or prints the first two. */
public class Exchange {
  static final String TOPIC = "orders";
  static final Map<String, Object> CONFLUENT_FRAMING =
      Map.of("apicurio.registry.as-confluent", true, "apicurio.registry.headers.enabled", false);

  public static void main(String[] arguments) throws Exception {
    Map<String, Object> kafka = Map.of("bootstrap.servers", arguments[0]);
    var registry = new ConfluentApi(arguments[1]);
    var schema = new Schema.Parser().parse(arguments[2]);
    GenericData.get().addLogicalTypeConversion(new Conversions.DecimalConversion());
    GenericData.get().addLogicalTypeConversion(new TimeConversions.TimestampMicrosConversion());
    if (arguments[3].equals("write")) {
      write(kafka, registry, schema);
    } else {
      read(kafka, registry, schema);
    }
  }

  static void write(Map<String, Object> kafka, ConfluentApi registry, Schema schema) throws Exception {
    var serializer = new AvroKafkaSerializer<GenericRecord>(registry);
    serializer.configure(CONFLUENT_FRAMING, false);
    var order = new GenericData.Record(schema);
    order.put("total", new BigDecimal("-1.25"));
    order.put("at", Instant.parse("2026-01-02T03:04:05.006Z"));
    try (var producer = new KafkaProducer<>(kafka, new StringSerializer(), serializer)) {
      producer.send(new ProducerRecord<String, GenericRecord>(TOPIC, order)).get();
    }
  }

  static void read(Map<String, Object> kafka, ConfluentApi registry, Schema schema) {
    var deserializer = new AvroKafkaDeserializer<GenericRecord>();
    deserializer.setSchemaResolver(registry);
    deserializer.configure(CONFLUENT_FRAMING, false);
    try (var consumer = new KafkaConsumer<>(kafka, new StringDeserializer(), deserializer)) {
      consumer.assign(List.of(new TopicPartition(TOPIC, 0)));
      consumer.seek(new TopicPartition(TOPIC, 0), 0);
      for (int count = 0; count < 2; ) {
        for (var record : consumer.poll(Duration.ofSeconds(1))) {
          var order = record.value();
          var fit = SchemaCompatibility.checkReaderWriterCompatibility(schema, order.getSchema());
          var note = order.hasField("note") ? order.get("note") : "-";
          System.out.printf("%s %s %s %s%n", order.get("total"), order.get("at"), note, fit.getType());
          count++;
        }
      }
    }
  }

  /** Apicurio's own resolver speaks only Apicurio's REST API. */
  record ConfluentApi(String url) implements SchemaResolver<Schema, GenericRecord> {
    static final ObjectMapper JSON = new ObjectMapper();

    public SchemaLookupResult<Schema> resolveSchema(Record<GenericRecord> record) {
      var schema = record.payload().getSchema();
      var body = JSON.createObjectNode().put("schema", schema.toString()).toString();
      return result(ask("/subjects/" + TOPIC + "-value/versions", body).get("id").asLong(), schema);
    }

    public SchemaLookupResult<Schema> resolveSchemaByArtifactReference(ArtifactReference to) {
      long id = to.getGlobalId();
      var text = ask("/schemas/ids/" + id, null).get("schema").asText();
      return result(id, new Schema.Parser().parse(text));
    }

    static SchemaLookupResult<Schema> result(long id, Schema schema) {
      var parsed = new ParsedSchemaImpl<Schema>().setParsedSchema(schema);
      parsed.setRawSchema(schema.toString().getBytes());
      return SchemaLookupResult.<Schema>builder().globalId(id).contentId(id).parsedSchema(parsed).build();
    }

    JsonNode ask(String path, String body) {
      var request = HttpRequest.newBuilder(URI.create(url + path)).version(HttpClient.Version.HTTP_1_1);
      if (body != null) {
        request.POST(HttpRequest.BodyPublishers.ofString(body));
      }
      try {
        var text = HttpResponse.BodyHandlers.ofString();
        return JSON.readTree(HttpClient.newHttpClient().send(request.build(), text).body());
      } catch (Exception error) {
        throw new IllegalStateException(error);
      }
    }

    public SchemaParser<Schema, GenericRecord> getSchemaParser() {
      return null;
    }

    public void setClient(RegistryClient client) {}

    public void setArtifactResolverStrategy(ArtifactReferenceResolverStrategy<Schema, GenericRecord> unused) {}

    public void reset() {}

    public void close() {}
  }
}
