/* The one parser of records. It checks every length, and knows nothing of Python.
 * ../batch.py and ../record.py describe the format. */
#ifndef FLOWLOG_RECORDS_H
#define FLOWLOG_RECORDS_H

#include <stddef.h>
#include <stdint.h>

enum { HEADER_BYTES = 61, VARINT_BYTES_MAX = 5, VARLONG_BYTES_MAX = 10, LOG_APPEND_TIME_BIT = 8 };

typedef struct {
    const uint8_t *at, *end;
} Cursor;

typedef struct {
    const uint8_t *data;
    int64_t size; /* -1: null */
} Field;

typedef struct {
    int64_t offset, offset_delta, timestamp_ms, create_time_ms, header_count;
    Field key, value;
    Cursor headers; /* checked */
} Record;

typedef struct {
    int64_t base_offset, base_timestamp_ms, max_timestamp_ms;
    int32_t last_offset_delta, count_left;
    bool is_append_time;
    Cursor rest;
    const char *problem; /* NULL unless the records are malformed */
} Batch;

static inline uint64_t big_endian(const uint8_t *data, int size) {
    uint64_t number = 0;
    for (int i = 0; i < size; i++) number = number << 8 | data[i];
    return number;
}

/* Wraps around, as Java does. */
static inline int64_t wrapping_add(int64_t a, int64_t b) {
    return (int64_t)((uint64_t)a + (uint64_t)b);
}

static inline int64_t unfold(uint64_t folded) { return (int64_t)(folded >> 1) ^ -(int64_t)(folded & 1); }

static inline bool read_varint(Cursor *cursor, int bytes_max, int64_t *number) {
    uint64_t folded = 0;
    if (__builtin_expect(cursor->end - cursor->at >= 2, 1)) { /* Most have one or two bytes. */
        const uint8_t *at = cursor->at;
        if (at[0] < 0x80) {
            *number = unfold(at[0]);
            cursor->at += 1;
            return true;
        }
        if (at[1] < 0x80) {
            *number = unfold((at[0] & 0x7Fu) | (uint64_t)at[1] << 7);
            cursor->at += 2;
            return true;
        }
    }
    for (int i = 0; i < bytes_max && cursor->at < cursor->end; i++) {
        uint8_t byte = *cursor->at++;
        folded |= (uint64_t)(byte & 0x7F) << (7 * i);
        if (byte < 0x80) {
            *number = unfold(folded);
            return i < VARLONG_BYTES_MAX - 1 || byte <= 1;
        }
    }
    return false;
}

static inline bool read_field(Cursor *cursor, Field *field) {
    if (!read_varint(cursor, VARINT_BYTES_MAX, &field->size)) return false;
    if (field->size < -1 || field->size > cursor->end - cursor->at) return false;
    field->data = cursor->at;
    if (field->size > 0) cursor->at += field->size;
    return true;
}

static inline bool read_header(Cursor *cursor, Field *name, Field *value) {
    return read_field(cursor, name) && name->size >= 0 && read_field(cursor, value);
}

/* `header` has HEADER_BYTES. */
static inline void start_batch(Batch *batch, const uint8_t *header, const uint8_t *body, size_t size) {
    batch->base_offset = (int64_t)big_endian(header, 8);
    batch->is_append_time = header[22] & LOG_APPEND_TIME_BIT;
    batch->last_offset_delta = (int32_t)big_endian(header + 23, 4);
    batch->base_timestamp_ms = (int64_t)big_endian(header + 27, 8);
    batch->max_timestamp_ms = (int64_t)big_endian(header + 35, 8);
    batch->count_left = (int32_t)big_endian(header + 57, 4);
    batch->rest = (Cursor){body, size ? body + size : body};
    batch->problem = NULL;
}

static inline bool malformed(Batch *batch, const char *problem) {
    batch->problem = problem;
    return false;
}

/* False at the end, or with `problem` set. */
static inline bool next_record(Batch *batch, Record *record) {
    Cursor *rest = &batch->rest;
    if (batch->count_left < 0) return malformed(batch, "a negative number of records");
    if (batch->count_left == 0)
        return rest->at != rest->end && malformed(batch, "bytes after the last record");
    int64_t size, timestamp_delta;
    if (!read_varint(rest, VARINT_BYTES_MAX, &size) || size < 1 || size > rest->end - rest->at)
        return malformed(batch, "a record does not fit in its batch");
    Cursor fields = {rest->at + 1, rest->at + size}; /* after the unused attributes */
    rest->at = fields.end;
    batch->count_left--;
    if (!read_varint(&fields, VARLONG_BYTES_MAX, &timestamp_delta) ||
        !read_varint(&fields, VARINT_BYTES_MAX, &record->offset_delta) ||
        !read_field(&fields, &record->key) || !read_field(&fields, &record->value) ||
        !read_varint(&fields, VARINT_BYTES_MAX, &record->header_count) || record->header_count < 0)
        return malformed(batch, "a record's fields do not match its length");
    record->headers = fields;
    for (int64_t i = 0; i < record->header_count; i++) {
        Field name, value;
        if (!read_header(&fields, &name, &value))
            return malformed(batch, "a record's headers do not fit in it");
    }
    if (fields.at != fields.end)
        return malformed(batch, "a record's fields do not match its length");
    if (record->offset_delta < 0 || record->offset_delta > batch->last_offset_delta)
        return malformed(batch, "an offset delta lies outside its batch");
    record->offset = wrapping_add(batch->base_offset, record->offset_delta);
    record->create_time_ms = wrapping_add(batch->base_timestamp_ms, timestamp_delta);
    record->timestamp_ms = batch->is_append_time ? batch->max_timestamp_ms : record->create_time_ms;
    return true;
}

#endif
