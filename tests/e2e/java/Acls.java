import com.fasterxml.jackson.databind.JsonNode;
import java.util.Collection;
import java.util.List;
import org.apache.kafka.common.acl.AccessControlEntry;
import org.apache.kafka.common.acl.AccessControlEntryFilter;
import org.apache.kafka.common.acl.AclBinding;
import org.apache.kafka.common.acl.AclBindingFilter;
import org.apache.kafka.common.acl.AclOperation;
import org.apache.kafka.common.acl.AclPermissionType;
import org.apache.kafka.common.resource.PatternType;
import org.apache.kafka.common.resource.ResourcePattern;
import org.apache.kafka.common.resource.ResourcePatternFilter;
import org.apache.kafka.common.resource.ResourceType;

/** ACLs as JSON: resource type, name, pattern type, principal, host, operation, permission. */
final class Acls {
    private Acls() {}

    static AclBinding binding(JsonNode row) {
        return new AclBinding(
                new ResourcePattern(
                        ResourceType.fromCode((byte) row.get(0).asInt()),
                        row.get(1).asText(),
                        PatternType.fromCode((byte) row.get(2).asInt())),
                new AccessControlEntry(
                        row.get(3).asText(),
                        row.get(4).asText(),
                        AclOperation.fromCode((byte) row.get(5).asInt()),
                        AclPermissionType.fromCode((byte) row.get(6).asInt())));
    }

    /** All entries of one principal. */
    static AclBindingFilter filter(JsonNode args) {
        String principal = args.get("principal").asText();
        return new AclBindingFilter(
                ResourcePatternFilter.ANY,
                new AccessControlEntryFilter(
                        principal, null, AclOperation.ANY, AclPermissionType.ANY));
    }

    static List<Object[]> rows(Collection<AclBinding> bindings) {
        return bindings.stream().map(Acls::row).toList();
    }

    private static Object[] row(AclBinding binding) {
        ResourcePattern pattern = binding.pattern();
        AccessControlEntry entry = binding.entry();
        return new Object[] {
            pattern.resourceType().code(),
            pattern.name(),
            pattern.patternType().code(),
            entry.principal(),
            entry.host(),
            entry.operation().code(),
            entry.permissionType().code()
        };
    }
}
