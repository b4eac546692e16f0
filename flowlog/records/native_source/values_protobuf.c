/* Protobuf's wire format to columns. It declines groups, and a field that replaces or extends another. */
#include "values.h"

enum { WIRE_VARINT = 0, WIRE_64_BITS = 1, WIRE_SIZED = 2, WIRE_32_BITS = 5 };

/* Records and Avro fold the sign into the lowest bit, so this undoes that. */
static inline bool read_unsigned(Cursor *in, int bytes_max, uint64_t *number) {
    int64_t unfolded;
    if (!read_varint(in, bytes_max, &unfolded)) return false;
    *number = (uint64_t)unfolded << 1 ^ -(uint64_t)(unfolded < 0);
    return true;
}

static inline bool read_sized(Cursor *in, Cursor *bytes) {
    uint64_t size;
    return read_unsigned(in, VARINT_BYTES_MAX, &size) && take(in, size, bytes);
}

static inline int wire_type_of(const Node *node) {
    if (node->kind == BOOL || node->kind == INT || node->kind == VARINT) return WIRE_VARINT;
    return node->kind == FLOAT ? WIRE_64_BITS : node->kind == WORD ? WIRE_32_BITS : WIRE_SIZED;
}

static bool skip_field(int wire_type, Cursor *in) {
    uint64_t number;
    Cursor bytes;
    switch (wire_type) {
    case WIRE_VARINT: return read_unsigned(in, VARLONG_BYTES_MAX, &number);
    case WIRE_64_BITS: return take(in, 8, &bytes);
    case WIRE_SIZED: return read_sized(in, &bytes);
    case WIRE_32_BITS: return take(in, 4, &bytes);
    default: return false;
    }
}

static bool read_value(Node *node, size_t row, Cursor *in) {
    uint64_t number;
    int64_t unfolded;
    Cursor bytes;
    switch (node->kind) {
    case BOOL: return read_unsigned(in, VARLONG_BYTES_MAX, &number) && number <= 1 && put(node, row, number);
    case VARINT: return read_unsigned(in, VARLONG_BYTES_MAX, &number) && put(node, row, number);
    case INT: return read_varint(in, VARLONG_BYTES_MAX, &unfolded) && put(node, row, (uint64_t)unfolded);
    case FLOAT:
    case WORD: return put_fixed(node, row, in);
    case TEXT:
    case BYTES: return read_sized(in, &bytes) && put_bytes(node, row, bytes);
    case RECORD: return read_sized(in, &bytes) && read_protobuf(node, row, bytes);
    default: return false;
    }
}

static inline bool read_item(Node *list, size_t row, Cursor *in) {
    return read_value(list->parts, list->item_count++, in) && put(list, row, 1);
}

static bool read_repeated(Node *list, size_t row, int wire_type, Cursor *in) {
    Cursor packed;
    if (wire_type == wire_type_of(list->parts)) return read_item(list, row, in);
    if (wire_type != WIRE_SIZED || !read_sized(in, &packed)) return false;
    while (left(&packed))
        if (!read_item(list, row, &packed)) return false;
    return true;
}

static inline Node *find_part(Node *message, uint64_t number) {
    if (number - 1 < message->part_count && (uint64_t)message->parts[number - 1].number == number)
        return &message->parts[number - 1];
    for (size_t i = 0; i < message->part_count; i++)
        if ((uint64_t)message->parts[i].number == number) return &message->parts[i];
    return NULL;
}

bool read_protobuf(Node *node, size_t row, Cursor in) {
    size_t required_count = 0;
    if (node->kind != RECORD) return false;
    while (left(&in)) {
        uint64_t tag;
        if (!read_unsigned(&in, VARINT_BYTES_MAX, &tag) || tag < 8 || tag > UINT32_MAX) return false;
        int wire_type = tag & 7;
        Node *part = find_part(node, tag >> 3);
        if (part == NULL) {
            if (node->is_closed || !skip_field(wire_type, &in)) return false;
        } else if (part->kind == LIST || part->kind == MAP) {
            if (!read_repeated(part, row, wire_type, &in)) return false;
        } else {
            Node *first = part->group ? find_part(node, (uint64_t)part->group) : part;
            if (!first || !see_once(first, row) || wire_type != wire_type_of(part) || !read_value(part, row, &in))
                return false;
            required_count += (size_t)part->is_required;
        }
    }
    return required_count == node->required_count && put(node, row, 0);
}
