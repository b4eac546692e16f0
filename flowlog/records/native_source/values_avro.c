/* Avro's binary encoding to columns. The shape has every field of the writer's schema, in order. */
#include "values.h"

static bool read_value(Node *node, size_t row, Cursor *in);

static inline bool read_long(Cursor *in, int64_t *number) {
    return read_varint(in, VARLONG_BYTES_MAX, number);
}

static inline bool read_bytes(const Node *node, Cursor *in, Cursor *bytes) {
    int64_t size = node->number;
    return (size || read_long(in, &size)) && take(in, (uint64_t)size, bytes);
}

/* From big-endian two's complement of any length to Arrow's 128 bits. */
static bool put_decimal(Node *node, size_t row, Cursor bytes) {
    uint8_t wide[DECIMAL_BYTES];
    size_t size = left(&bytes);
    if (size == 0 || size > sizeof wide || __BYTE_ORDER__ == __ORDER_BIG_ENDIAN__) return false;
    memset(wide, *bytes.at < 0x80 ? 0 : 0xFF, sizeof wide);
    for (size_t i = 0; i < size; i++) wide[i] = bytes.at[size - 1 - i];
    return put_bytes(node, row, (Cursor){wide, wide + sizeof wide});
}

/* Items come in blocks. A negative count is followed by the block's size. */
static bool read_items(Node *node, size_t row, Cursor *in) {
    int64_t signed_count, size;
    do {
        if (!read_long(in, &signed_count) || (signed_count < 0 && !read_long(in, &size))) return false;
        uint64_t count = signed_count < 0 ? -(uint64_t)signed_count : (uint64_t)signed_count;
        for (uint64_t i = 0; i < count; i++) {
            const uint8_t *start = in->at; /* Items without bytes would have no limit. */
            if (!read_value(node->parts, node->item_count++, in) || in->at == start) return false;
        }
        if (!put(node, row, count)) return false;
    } while (signed_count);
    return true;
}

static bool read_value(Node *node, size_t row, Cursor *in) {
    int64_t number;
    Cursor bytes;
    switch (node->kind) {
    case NOTHING: return node->is_optional;
    case BOOL: return take(in, 1, &bytes) && *bytes.at <= 1 && put(node, row, *bytes.at);
    case INT: return read_long(in, &number) && put(node, row, (uint64_t)number);
    case FLOAT:
    case WORD: return put_fixed(node, row, in);
    case DECIMAL: return read_bytes(node, in, &bytes) && put_decimal(node, row, bytes);
    case TEXT:
    case BYTES: return read_bytes(node, in, &bytes) && put_bytes(node, row, bytes);
    case LIST:
    case MAP: return read_items(node, row, in);
    case UNION:
        return read_long(in, &number) && (uint64_t)number < node->part_count &&
               read_value(&node->parts[number], row, in);
    case RECORD:
        for (size_t i = 0; i < node->part_count; i++)
            if (!read_value(&node->parts[i], row, in)) return false;
        return put(node, row, 0);
    default: return false;
    }
}

bool read_avro(Node *node, size_t row, Cursor in) { return read_value(node, row, &in) && !left(&in); }
