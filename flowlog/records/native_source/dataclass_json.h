/* JSON for dataclasses: what its reader and its writer share.
 *
 * Both handle only what they are sure of. Where they give up, with or without an error set, the
 * whole value goes to the fallback, which decides.
 */
#ifndef FLOWLOG_DATACLASS_JSON_H
#define FLOWLOG_DATACLASS_JSON_H

#include "native.h"

#define ALWAYS_INLINE static inline __attribute__((always_inline))

/* See `Trait` in Python. */
enum {
    TAKES_NONE = 1,
    TAKES_BOOL = 2,
    TAKES_INT = 4,
    TAKES_FLOAT = 8,
    TAKES_STR = 16,
    IS_UNUSED = 32,
    HAS_ONLY_FIELDS = 64,
    IS_STAND_IN = 128,
};
enum { CLASS_FIELDS_MAX = 64 };

/* A value, or one of its fields. It owns `name`, `label` and `fields`, and borrows the rest. */
typedef struct Part {
    PyObject *name, *convert;
    PyTypeObject *type; /* NULL unless it is a dataclass */
    PyObject *make_default;
    uint8_t *label; /* "name": */
    Py_ssize_t label_size;
    int traits, field_count, used_count;
    int position; /* among a stand-in's arguments; else 0 */
    struct Part *fields;
} Part;

/* `whole->convert` checks the values of unknown fields. */
PyObject *read_dataclass(const Part *whole, PyObject *data);
bool write_part(const Part *part, PyObject *value, Bytes *out);

/* The first quote, backslash or control character, else `end`. With `ascii_only`, also the first
 * byte above 127. */
ALWAYS_INLINE const uint8_t *plain_text_end(const uint8_t *at, const uint8_t *end, bool ascii_only) {
    typedef uint8_t Sixteen __attribute__((vector_size(16)));
    typedef uint64_t Halves __attribute__((vector_size(16)));
    bool has_blocks = PY_LITTLE_ENDIAN && end - at >= 16;
    for (Sixteen bytes; has_blocks && at < end; at += 16) {
        if (end - at < 16) at = end - 16; /* The last block overlaps the one before. */
        memcpy(&bytes, at, 16);
        Halves found = (Halves)((bytes == '"') | (bytes == '\\') | (bytes < ' '));
        if (ascii_only) found |= (Halves)(bytes & 128);
        if (found[0] | found[1])
            return at + (found[0] ? __builtin_ctzll(found[0]) : 64 + __builtin_ctzll(found[1])) / 8;
    }
    while (at < end && *at != '"' && *at != '\\' && *at >= ' ' && !(ascii_only && *at > 127)) at++;
    return at;
}

#endif
