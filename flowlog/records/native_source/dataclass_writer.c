/* Writes a dataclass as the same JSON as msgspec does. */
#include "dataclass_json.h"

ALWAYS_INLINE bool put_part(const Part *part, PyObject *value, Bytes *out);

ALWAYS_INLINE bool put_word(Bytes *out, const char *word) {
    return bytes_append(out, word, strlen(word));
}

ALWAYS_INLINE bool put_quoted(Bytes *out, const char *text, Py_ssize_t size) {
    return put_word(out, "\"") && bytes_append(out, text, (size_t)size) && put_word(out, "\"");
}

ALWAYS_INLINE bool put_int(Bytes *out, long long number) {
    char digits[20], *end = digits + sizeof digits, *at = end;
    uint64_t rest = number < 0 ? -(uint64_t)number : (uint64_t)number;
    for (; rest >= 100; rest /= 100) {
        unsigned pair = (unsigned)(rest % 100);
        *--at = (char)('0' + pair % 10);
        *--at = (char)('0' + pair / 10);
    }
    do *--at = (char)('0' + rest % 10);
    while (rest /= 10);
    if (number < 0) *--at = '-';
    return bytes_append(out, at, (size_t)(end - at));
}

/* msgspec writes a NaN as null, so the fallback has to look at whatever may be one. */
static bool put_converted(Bytes *out, PyObject *convert, PyObject *value) {
    PyObject *encoded = PyObject_CallFunctionObjArgs(convert, value, NULL);
    char *data;
    Py_ssize_t size;
    bool is_put = encoded && encoded != Py_None && PyBytes_AsStringAndSize(encoded, &data, &size) == 0 &&
                  (data[0] == '"' || strstr(data, "null") == NULL) && bytes_append(out, data, (size_t)size);
    Py_XDECREF(encoded);
    return is_put;
}

static bool has_only_fields(const Part *part, PyObject *object) {
    PyObject *attributes = PyObject_GenericGetDict(object, NULL);
    bool is_fine = attributes && PyDict_Size(attributes) <= part->field_count;
    Py_XDECREF(attributes);
    return is_fine;
}

static bool write_object(const Part *part, PyObject *object, Bytes *out) {
    if (Py_TYPE(object) != part->type || !put_word(out, "{")) return false;
    for (int at = 0; at < part->field_count; at++) {
        const Part *field = &part->fields[at];
        PyObject *value = PyObject_GenericGetAttr(object, field->name);
        bool is_put = value && (at == 0 || put_word(out, ",")) &&
                      bytes_append(out, field->label, (size_t)field->label_size) && put_part(field, value, out);
        Py_XDECREF(value);
        if (!is_put) return false;
    }
    return (!(part->traits & HAS_ONLY_FIELDS) || has_only_fields(part, object)) && put_word(out, "}");
}

ALWAYS_INLINE bool put_part(const Part *part, PyObject *value, Bytes *out) {
    if (part->traits & TAKES_INT && PyLong_CheckExact(value)) {
        int overflow;
        long long number = PyLong_AsLongLongAndOverflow(value, &overflow);
        return !overflow && put_int(out, number);
    }
    if (part->traits & TAKES_STR && PyUnicode_CheckExact(value)) {
        Py_ssize_t size;
        const char *text = PyUnicode_AsUTF8AndSize(value, &size);
        if (text == NULL) return false;
        const uint8_t *end = (const uint8_t *)text + size;
        if (plain_text_end((const uint8_t *)text, end, false) == end) return put_quoted(out, text, size);
    }
    if (part->traits & TAKES_NONE && value == Py_None) return put_word(out, "null");
    if (part->traits & TAKES_BOOL && PyBool_Check(value))
        return put_word(out, value == Py_True ? "true" : "false");
    return part->type ? write_object(part, value, out) : put_converted(out, part->convert, value);
}

bool write_part(const Part *part, PyObject *value, Bytes *out) { return put_part(part, value, out); }
