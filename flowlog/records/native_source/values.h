/* What the readers of JSON, Avro and Protobuf values share. ../shapes.py describes shapes and columns.
 *
 * A reader returns false for all that it is not sure of, and never says why. It runs without the GIL. */
#ifndef FLOWLOG_VALUES_H
#define FLOWLOG_VALUES_H

#include <string.h>

#include "records.h"

typedef enum {
    ANY, NOTHING, BOOL, INT, VARINT, FLOAT, WORD, DECIMAL, TEXT, BYTES, LIST, MAP, RECORD, UNION
} Kind;

enum { DEPTH_MAX = 64, DECIMAL_BYTES = 16 };

typedef struct {
    uint8_t *data;
    size_t size, capacity;
} Buffer;

/* A shape and its column. Rows start as zeros, so a null or a missing field takes no work. */
typedef struct Node {
    int kind, is_kept, is_optional, is_required, is_closed, number, group;
    Field name;
    bool is_name_plain; /* JSON spells it without an escape. */
    struct Node *parts;
    size_t part_count, required_count;
    size_t seen_rows;  /* One more than the last row that had this field. */
    size_t item_count; /* Of a list or a map, in all rows. */
    size_t row_capacity;
    uint8_t *validity;
    uint64_t *cells; /* A number, or the size of a text or a list. */
    Buffer data;
} Node;

bool grow_rows(Node *node, size_t row);
bool grow_buffer(Buffer *buffer, size_t more);

bool read_json(Node *node, size_t row, Cursor in);
bool read_avro(Node *node, size_t row, Cursor in);
bool read_protobuf(Node *node, size_t row, Cursor in);

static inline size_t left(const Cursor *in) { return (size_t)(in->end - in->at); }

/* Take the next `size` bytes. */
static inline bool take(Cursor *in, uint64_t size, Cursor *taken) {
    if (size > left(in)) return false;
    *taken = (Cursor){in->at, in->at + size};
    in->at += size;
    return true;
}

/* Without a buffer, the bytes are dropped. */
static inline bool append(Buffer *to, const void *data, size_t size) {
    if (to == NULL || size == 0) return true;
    if (size > to->capacity - to->size && !grow_buffer(to, size)) return false;
    memcpy(to->data + to->size, data, size);
    to->size += size;
    return true;
}

static inline Buffer *data_of(Node *node) { return node->is_kept ? &node->data : NULL; }

/* Make the row valid, and add to its cell. */
static inline bool put(Node *node, size_t row, uint64_t cell) {
    if (!node->is_kept) return true;
    if (row >= node->row_capacity && !grow_rows(node, row)) return false;
    node->validity[row / 8] |= (uint8_t)(1 << row % 8);
    node->cells[row] += cell;
    return true;
}

/* False if the row has the field twice. */
static inline bool see_once(Node *node, size_t row) {
    if (node->seen_rows > row) return false;
    node->seen_rows = row + 1;
    return true;
}

static inline uint64_t eight_bytes(const uint8_t *data) {
    uint64_t word;
    memcpy(&word, data, sizeof word);
#if __BYTE_ORDER__ == __ORDER_BIG_ENDIAN__
    word = __builtin_bswap64(word);
#endif
    return word;
}

#define EACH_BYTE(byte) (UINT64_C(0x0101010101010101) * (byte))

/* Pass a character of several bytes, if it is valid UTF-8 (RFC 3629, section 4). */
static inline bool skip_character(Cursor *in) {
    const uint8_t *at = in->at, first = *at;
    size_t size = first < 0xE0 ? 2 : first < 0xF0 ? 3 : 4;
    if (first < 0xC2 || first > 0xF4 || size > left(in)) return false;
    for (size_t i = 1; i < size; i++)
        if ((at[i] & 0xC0) != 0x80) return false;
    in->at += size;
    return at[1] >= (first == 0xE0 ? 0xA0 : first == 0xF0 ? 0x90 : 0x80) &&
           at[1] <= (first == 0xED ? 0x9F : first == 0xF4 ? 0x8F : 0xBF);
}

static inline bool is_utf8(Cursor in) {
    while (left(&in)) {
        if (left(&in) >= 8 && !(eight_bytes(in.at) & EACH_BYTE(0x80))) in.at += 8;
        else if (*in.at < 0x80) in.at++;
        else if (!skip_character(&in)) return false;
    }
    return true;
}

static inline bool put_bytes(Node *node, size_t row, Cursor bytes) {
    return (node->kind != TEXT || is_utf8(bytes)) && append(data_of(node), bytes.at, left(&bytes)) &&
           put(node, row, left(&bytes));
}

/* A FLOAT or a WORD, which Avro and Protobuf both store as little-endian. */
static inline bool put_fixed(Node *node, size_t row, Cursor *in) {
    uint8_t padded[8] = {0};
    Cursor bytes;
    if (!take(in, node->kind == WORD ? 4 : 8, &bytes)) return false;
    memcpy(padded, bytes.at, left(&bytes));
    return put(node, row, eight_bytes(padded));
}

#endif
