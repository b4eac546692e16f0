/* Makes a dataclass from JSON, without calling its `__init__`, as msgspec does. */
#include "dataclass_json.h"

enum { INT_DIGITS_MAX = 18, FLOAT_DIGITS_MAX = 15 };

ALWAYS_INLINE PyObject *read_part(const Part *whole, const Part *part, Cursor *text);

/* The next byte that is no space; 0 at the end. Other white space is left to msgspec. */
ALWAYS_INLINE uint8_t peek(Cursor *text) {
    while (text->at < text->end && *text->at == ' ') text->at++;
    return text->at < text->end ? *text->at : 0;
}

ALWAYS_INLINE bool take(Cursor *text, uint8_t wanted) {
    if (peek(text) != wanted) return false;
    text->at++;
    return true;
}

ALWAYS_INLINE bool take_word(Cursor *text, const char *word) {
    size_t size = strlen(word);
    if ((size_t)(text->end - text->at) < size || memcmp(text->at, word, size) != 0) return false;
    text->at += size;
    return true;
}

/* A string without escapes. The cursor moves only if there is one. */
ALWAYS_INLINE bool take_text(Cursor *text, bool ascii_only, Field *found) {
    if (peek(text) != '"') return false;
    const uint8_t *begin = text->at + 1, *end = plain_text_end(begin, text->end, ascii_only);
    if (end == text->end || *end != '"') return false;
    *found = (Field){begin, end - begin};
    text->at = end + 1;
    return true;
}

ALWAYS_INLINE int64_t take_digits(Cursor *text, uint64_t *number) {
    const uint8_t *begin = text->at;
    for (; text->at < text->end && *text->at >= '0' && *text->at <= '9'; text->at++)
        *number = *number * 10 + (uint64_t)(*text->at - '0');
    return text->at - begin;
}

/* A short number without an exponent. The cursor moves only if there is one. */
ALWAYS_INLINE bool take_number(Cursor *text, int traits, PyObject **value) {
    Cursor rest = *text;
    uint64_t number = 0;
    bool is_negative = take_word(&rest, "-");
    int64_t whole_count = take_digits(&rest, &number);
    if (whole_count == 0 || (whole_count > 1 && rest.at[-whole_count] == '0')) return false;
    bool is_float = take_word(&rest, ".");
    int64_t fraction_count = take_digits(&rest, &number);
    if (!(traits & (is_float ? TAKES_FLOAT : TAKES_INT)) || (is_float && fraction_count == 0) ||
        whole_count + fraction_count > (is_float ? FLOAT_DIGITS_MAX : INT_DIGITS_MAX) ||
        take_word(&rest, "e") || take_word(&rest, "E"))
        return false;
    *text = rest;
    if (traits & IS_UNUSED) {
        *value = Py_NewRef(Py_None);
    } else if (is_float) { /* Both operands are exact, so the quotient is rounded correctly. */
        double divisor = is_negative ? -1 : 1;
        while (fraction_count--) divisor *= 10;
        *value = PyFloat_FromDouble((double)number / divisor);
    } else {
        *value = PyLong_FromLongLong(is_negative ? -(long long)number : (long long)number);
    }
    return true;
}

/* Give `convert` all up to the end of the field. It refuses that unless it is one valid value. */
static PyObject *convert_rest(PyObject *convert, Cursor *text) {
    const uint8_t *begin = text->at, *at = begin;
    bool is_quoted = false;
    for (int64_t depth = 0; at < text->end; at++) {
        if (is_quoted && (at = plain_text_end(at, text->end, false)) == text->end) break;
        if (*at == '"') is_quoted = !is_quoted;
        else if (is_quoted) at += *at == '\\' && at + 1 < text->end;
        else if (*at == '[' || *at == '{') depth++;
        else if (depth == 0 && (*at == ',' || *at == '}')) break;
        else if (*at == ']' || *at == '}') depth--;
    }
    text->at = at;
    PyObject *piece = PyBytes_FromStringAndSize((const char *)begin, at - begin);
    PyObject *value = piece ? PyObject_CallFunctionObjArgs(convert, piece, NULL) : NULL;
    Py_XDECREF(piece);
    return value;
}

ALWAYS_INLINE bool take_label(Cursor *text, const Part *field) {
    Py_ssize_t size = field->label_size;
    if (text->end - text->at < size) return false;
    bool is_short = size >= 8 && size <= 16; /* Two words are compared without a call. */
    if (is_short ? memcmp(text->at, field->label, 8) || memcmp(text->at + size - 8, field->label + size - 8, 8)
                 : memcmp(text->at, field->label, (size_t)size))
        return false;
    text->at += size;
    return true;
}

/* The index of the next field, or -1. Most writers keep the declared order, so `at` is tried first. */
ALWAYS_INLINE int take_known_label(Cursor *text, const Part *part, int at) {
    peek(text);
    for (int tried = 0; tried < part->field_count; tried++, at++) {
        if (at == part->field_count) at = 0;
        if (take_label(text, &part->fields[at])) return at;
    }
    return -1;
}

/* Takes the reference to `value`, which may be NULL. For a stand-in, `object` is its arguments. */
ALWAYS_INLINE bool set_field(PyObject *object, const Part *field, PyObject *value) {
    if (value && field->position) return PyTuple_SetItem(object, field->position, value) == 0;
    bool is_set = value && (field->traits & IS_UNUSED ||
                            PyObject_GenericSetAttr(object, field->name, value) == 0);
    Py_XDECREF(value);
    return is_set;
}

ALWAYS_INLINE bool read_fields(const Part *whole, const Part *part, Cursor *text, PyObject *object) {
    const Part unknown = {.convert = whole->convert,
                          .traits = TAKES_NONE | TAKES_BOOL | TAKES_INT | TAKES_FLOAT | TAKES_STR | IS_UNUSED};
    uint64_t seen = 0;
    int at = -1;
    do {
        Field name;
        if ((at = take_known_label(text, part, at + 1)) >= 0) seen |= (uint64_t)1 << at;
        else if (part->traits & HAS_ONLY_FIELDS) return false;
        else if (!take_text(text, true, &name) || !take_word(text, ":")) return false;
        const Part *field = at < 0 ? &unknown : &part->fields[at];
        if (!set_field(object, field, read_part(whole, field, text))) return false;
    } while (take(text, ','));
    for (at = __builtin_ctzll(~seen | (uint64_t)1 << 63); at < part->field_count; at++) { /* missing ones */
        const Part *field = &part->fields[at];
        if (seen >> at & 1) continue;
        if (field->make_default == Py_None) return false;
        /* Encoding the object again would write this default, so its JSON is no substitute. */
        if (part->traits & HAS_ONLY_FIELDS && !(field->traits & IS_IN_CLASS)) return false;
        if (field->traits & IS_UNUSED) continue;
        if (!field->position && PyObject_HasAttr(object, field->name)) continue; /* The class has it. */
        if (!set_field(object, field, PyObject_CallNoArgs(field->make_default))) return false;
    }
    return take(text, '}');
}

static PyObject *read_object(const Part *whole, const Part *part, Cursor *text) {
    newfunc new = (newfunc)PyType_GetSlot(part->type, Py_tp_new);
    if (new == NULL || !take(text, '{')) return NULL;
    PyObject *nothing = PyTuple_New(0), *object = nothing ? new(part->type, nothing, NULL) : NULL;
    Py_XDECREF(nothing);
    Cursor rest = *text;
    if (object && !read_fields(whole, part, &rest, object)) Py_CLEAR(object);
    *text = rest;
    return object;
}

ALWAYS_INLINE PyObject *read_part(const Part *whole, const Part *part, Cursor *text) {
    int traits = part->traits;
    PyObject *value;
    Field found;
    peek(text);
    if (traits & TAKES_STR && take_text(text, traits & IS_UNUSED, &found)) {
        if (traits & IS_UNUSED) return Py_NewRef(Py_None);
        return PyUnicode_DecodeUTF8((const char *)found.data, (Py_ssize_t)found.size, NULL);
    }
    if (traits & (TAKES_INT | TAKES_FLOAT) && take_number(text, traits, &value)) return value;
    if (traits & TAKES_NONE && take_word(text, "null")) return Py_NewRef(Py_None);
    if (traits & TAKES_BOOL && take_word(text, "true")) return Py_NewRef(Py_True);
    if (traits & TAKES_BOOL && take_word(text, "false")) return Py_NewRef(Py_False);
    Cursor rest = *text; /* No call gets the cursor itself, so it can stay in registers. */
    value = part->type ? read_object(whole, part, &rest) : convert_rest(part->convert, &rest);
    text->at = rest.at;
    return value;
}

ALWAYS_INLINE PyObject *read_stand_in(const Part *whole, Cursor *text, PyObject *data) {
    PyObject *arguments = PyTuple_New(1 + whole->used_count), *object = NULL;
    if (arguments && PyTuple_SetItem(arguments, 0, Py_NewRef(data)) == 0 && take(text, '{') &&
        read_fields(whole, whole, text, arguments))
        object = PyObject_Call((PyObject *)whole->type, arguments, NULL);
    Py_XDECREF(arguments);
    return object;
}

PyObject *read_dataclass(const Part *whole, PyObject *data) {
    const uint8_t *begin = (const uint8_t *)PyBytes_AsString(data);
    Cursor text = {begin, begin + Py_SIZE(data)};
    /* What follows the object may be a stored shape, which only the fallback reads. */
    if (whole->type == NULL || text.at == text.end || text.end[-1] != '}') return NULL;
    PyObject *object =
        whole->traits & IS_STAND_IN ? read_stand_in(whole, &text, data) : read_part(whole, whole, &text);
    if (text.at != text.end) Py_CLEAR(object);
    return object;
}
