/* `SortedRows`: messages in the order of a time and their offset, without a tuple for each. */
#include "native.h"

#include <stdlib.h>

typedef struct {
    long long time_ms, offset;
    long writer;
    PyObject *message;
} Row;

/* The rows before `begin` are taken. Those from `sorted_end` on wait for `merge`. */
typedef struct {
    PyObject_HEAD
    Bytes memory;
    Py_ssize_t begin, sorted_end;
} SortedRows;

static inline Row *rows_of(SortedRows *self) { return (Row *)self->memory.data; }
static inline Py_ssize_t end_of(SortedRows *self) { return (Py_ssize_t)(self->memory.size / sizeof(Row)); }

static inline int compare_rows(const void *first, const void *second) {
    const Row *a = first, *b = second;
    if (a->time_ms != b->time_ms) return a->time_ms < b->time_ms ? -1 : 1;
    return (a->offset > b->offset) - (a->offset < b->offset);
}

/* The index of the first sorted row that is not before this one. */
static Py_ssize_t place_of(SortedRows *self, const Row *row) {
    Py_ssize_t low = self->begin, high = self->sorted_end;
    while (low < high) {
        Py_ssize_t middle = low + (high - low) / 2;
        if (compare_rows(&rows_of(self)[middle], row) < 0) low = middle + 1;
        else high = middle;
    }
    return low;
}

static inline bool push(SortedRows *self, const Row *row) {
    return bytes_append(&self->memory, row, sizeof *row) && Py_NewRef(row->message);
}

static PyObject *rows_add(PyObject *object, PyObject *args) {
    Row row;
    if (!PyArg_ParseTuple(args, "LLlO", &row.time_ms, &row.offset, &row.writer, &row.message)) return NULL;
    return push((SortedRows *)object, &row) ? Py_NewRef(Py_None) : NULL;
}

static PyObject *rows_add_run(PyObject *object, PyObject *args) {
    SortedRows *self = (SortedRows *)object;
    PyObject *messages, *signature;
    Py_ssize_t at;
    if (!PyArg_ParseTuple(args, "OnS", &messages, &at, &signature)) return NULL;
    if (end_of(self) == self->sorted_end || at < 0 || !PyList_Check(messages)) return PyLong_FromSsize_t(at);
    Row row = rows_of(self)[end_of(self) - 1];
    Field suffix = {(const uint8_t *)PyBytes_AsString(signature), PyBytes_Size(signature)};
    for (long long time_ms; at < Py_SIZE(messages); at++) {
        row.message = PyList_GetItem(messages, at);
        if (!strip_suffix(row.message, suffix, &time_ms, &row.offset)) break;
        if (time_ms > row.time_ms) row.time_ms = time_ms;
        if (!push(self, &row)) break;
    }
    return PyErr_Occurred() ? NULL : PyLong_FromSsize_t(at);
}

/* The new rows are copied behind the end, and merged from there, last row first. */
static PyObject *rows_merge(PyObject *object, PyObject *Py_UNUSED(_)) {
    SortedRows *self = (SortedRows *)object;
    Py_ssize_t count = end_of(self) - self->sorted_end, ordered_count = 1;
    if (count == 0) return Py_NewRef(Py_None);
    if (!bytes_reserve(&self->memory, (size_t)count * sizeof(Row))) return NULL;
    Row *rows = rows_of(self), *new = rows + end_of(self);
    memcpy(new, rows + self->sorted_end, (size_t)count * sizeof(Row));
    while (ordered_count < count && compare_rows(&new[ordered_count - 1], &new[ordered_count]) < 0)
        ordered_count++;
    if (ordered_count < count) qsort(new, (size_t)count, sizeof(Row), compare_rows);
    Py_ssize_t old = place_of(self, &new[count - 1]);
    memmove(rows + old + count, rows + old, (size_t)(self->sorted_end - old) * sizeof(Row));
    for (Py_ssize_t to = old + count; count > 0;) {
        bool is_old_later = old > self->begin && compare_rows(&rows[old - 1], &new[count - 1]) > 0;
        rows[--to] = is_old_later ? rows[--old] : new[--count];
    }
    self->sorted_end = end_of(self);
    return Py_NewRef(Py_None);
}

static PyObject *rows_count_before(PyObject *object, PyObject *args) {
    SortedRows *self = (SortedRows *)object;
    Row row = {.offset = -1};
    if (!PyArg_ParseTuple(args, "L|L", &row.time_ms, &row.offset)) return NULL;
    return PyLong_FromSsize_t(place_of(self, &row) - self->begin);
}

/* Give the memory of the taken rows back, once they are the greater part. */
static void compact(SortedRows *self) {
    Py_ssize_t count = end_of(self) - self->begin;
    if (count >= self->begin) return;
    self->memory.size = (size_t)count * sizeof(Row);
    memmove(rows_of(self), rows_of(self) + self->begin, self->memory.size);
    self->sorted_end -= self->begin;
    self->begin = 0;
    if (count == 0) bytes_free(&self->memory);
}

static bool note_end(PyObject *ends, const Row *row) {
    PyObject *writer = PyLong_FromLong(row->writer), *offset = PyLong_FromLongLong(row->offset);
    bool is_noted = writer && offset && PyDict_SetItem(ends, writer, offset) == 0;
    Py_XDECREF(writer);
    Py_XDECREF(offset);
    return is_noted;
}

/* A row waits in `last` until its writer has another, or another writer needs the slot. */
static bool note_ends(PyObject *ends, const Row *rows, Py_ssize_t count) {
    enum { SLOTS = 64 };
    const Row *last[SLOTS] = {0};
    for (const Row *row = rows; row < rows + count; row++) {
        const Row **slot = &last[(unsigned long)row->writer % SLOTS];
        bool is_other = *slot == NULL || (*slot)->writer != row->writer;
        if (is_other && ((*slot && !note_end(ends, *slot)) || !note_end(ends, row))) return false;
        *slot = row;
    }
    for (int at = 0; at < SLOTS; at++)
        if (last[at] && !note_end(ends, last[at])) return false;
    return true;
}

static PyObject *rows_take(PyObject *object, PyObject *wanted) {
    SortedRows *self = (SortedRows *)object;
    Py_ssize_t count = PyLong_AsSsize_t(wanted);
    if (count == -1 && PyErr_Occurred()) return NULL;
    /* This may run finalizers, so it comes before any look at the rows. */
    PyObject *result = Py_BuildValue("[]{}");
    if (result == NULL) return NULL;
    if (count > self->sorted_end - self->begin) count = self->sorted_end - self->begin;
    if (count <= 0) return result;
    PyObject *messages = PyTuple_GetItem(result, 0);
    Row *rows = rows_of(self) + self->begin;
    bool is_fine = note_ends(PyTuple_GetItem(result, 1), rows, count);
    for (Py_ssize_t at = 0; is_fine && at < count; at++) {
        if (at + 16 < count) __builtin_prefetch(rows[at + 16].message); /* They have waited for long. */
        is_fine = PyList_Append(messages, rows[at].message) == 0;
    }
    if (!is_fine) {
        Py_DECREF(result);
        return NULL;
    }
    for (Py_ssize_t at = 0; at < count; at++) Py_DECREF(rows[at].message);
    self->begin += count;
    compact(self);
    return result;
}

static PyObject *rows_lowest_offset(PyObject *object, PyObject *Py_UNUSED(_)) {
    SortedRows *self = (SortedRows *)object;
    long long lowest = INT64_MAX;
    for (Py_ssize_t at = self->begin; at < end_of(self); at++)
        if (rows_of(self)[at].offset < lowest) lowest = rows_of(self)[at].offset;
    return PyLong_FromLongLong(lowest);
}

static Py_ssize_t rows_length(PyObject *object) {
    return end_of((SortedRows *)object) - ((SortedRows *)object)->begin;
}

static PyObject *rows_item(PyObject *object, Py_ssize_t at) {
    SortedRows *self = (SortedRows *)object;
    if (at < 0 || at >= rows_length(object)) return PyErr_Format(PyExc_IndexError, "no row %zd", at);
    Row row = rows_of(self)[self->begin + at];
    return Py_BuildValue("LLlN", row.time_ms, row.offset, row.writer, Py_NewRef(row.message));
}

static void rows_free(PyObject *object) {
    SortedRows *self = (SortedRows *)object;
    for (Py_ssize_t at = self->begin; at < end_of(self); at++) Py_DECREF(rows_of(self)[at].message);
    bytes_free(&self->memory);
    free_object(object);
}

static PyMethodDef methods[] = {
    {"add", rows_add, METH_VARARGS, NULL},
    {"add_run", rows_add_run, METH_VARARGS, NULL},
    {"merge", rows_merge, METH_NOARGS, NULL},
    {"count_before", rows_count_before, METH_VARARGS, NULL},
    {"take", rows_take, METH_O, NULL},
    {"lowest_offset", rows_lowest_offset, METH_NOARGS, NULL},
    {0},
};

static PyType_Slot slots[] = {
    {Py_tp_dealloc, rows_free},
    {Py_tp_methods, methods},
    {Py_sq_length, rows_length},
    {Py_sq_item, rows_item},
    {0},
};

PyType_Spec sorted_rows_spec = {"flowlog.records._native.SortedRows", sizeof(SortedRows), 0,
                                Py_TPFLAGS_DEFAULT | Py_TPFLAGS_IMMUTABLETYPE, slots};
