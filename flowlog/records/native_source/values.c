/* `read_values` and `list_cells`: Python's side of the readers in values_*.c. */
#include "native.h"

#include <stdlib.h>

#include "values.h"

typedef bool (*Reader)(Node *, size_t, Cursor);

bool grow_buffer(Buffer *buffer, size_t more) {
    if (more > SIZE_MAX / 8 || buffer->size > SIZE_MAX / 8) return false;
    size_t capacity = 2 * (buffer->size + more) + 256;
    uint8_t *data = realloc(buffer->data, capacity);
    if (data) *buffer = (Buffer){data, buffer->size, capacity};
    return data != NULL;
}

bool grow_rows(Node *node, size_t row) {
    if (row > SIZE_MAX / 64) return false;
    size_t old = node->row_capacity, capacity = (row / 4 + 8) * 8;
    uint8_t *validity = realloc(node->validity, capacity / 8);
    if (validity) node->validity = validity;
    uint64_t *cells = realloc(node->cells, capacity * sizeof *cells);
    if (cells) node->cells = cells;
    if (!validity || !cells) return false;
    memset(validity + old / 8, 0, (capacity - old) / 8);
    memset(cells + old, 0, (capacity - old) * sizeof *cells);
    node->row_capacity = capacity;
    return true;
}

static void free_node(Node *node) {
    for (size_t i = 0; i < node->part_count; i++) free_node(&node->parts[i]);
    free(node->parts);
    free(node->validity);
    free(node->cells);
    free(node->data.data);
}

static bool refuse(const char *problem) {
    PyErr_SetString(PyExc_ValueError, problem);
    return false;
}

static bool has_items(const Node *node) { return node->kind == LIST || node->kind == MAP; }

/* The node borrows the shape's name. Free it also if this fails. */
static bool build_node(Node *node, PyObject *shape, int depth) {
    PyObject *name, *parts;
    Py_ssize_t size;
    if (!PyTuple_Check(shape) || depth > DEPTH_MAX) return refuse("a shape is no tuple, or is too deep");
    if (!PyArg_ParseTuple(shape, "iO!Uppppii", &node->kind, &PyTuple_Type, &parts, &name, &node->is_kept,
                          &node->is_optional, &node->is_required, &node->is_closed, &node->number, &node->group))
        return false;
    const uint8_t *text = (const uint8_t *)PyUnicode_AsUTF8AndSize(name, &size);
    if (text == NULL) return false;
    node->name = (Field){text, size};
    node->is_name_plain = true;
    for (Py_ssize_t i = 0; i < size; i++) node->is_name_plain &= text[i] >= ' ' && text[i] != '"' && text[i] != '\\';
    Py_ssize_t count = PyTuple_Size(parts);
    if (has_items(node) && count != 1) return refuse("a list or a map has one part");
    if (count && !(node->parts = calloc((size_t)count, sizeof(Node)))) return PyErr_NoMemory() != NULL;
    node->part_count = (size_t)count;
    for (Py_ssize_t i = 0; i < count; i++) {
        if (!build_node(&node->parts[i], PyTuple_GetItem(parts, i), depth + 1)) return false;
        node->required_count += (size_t)node->parts[i].is_required;
    }
    return true;
}

static PyObject *copy(const void *data, size_t size) { return PyBytes_FromStringAndSize(data, (Py_ssize_t)size); }

static void sizes_to_offsets(uint64_t *cells, size_t count) {
    for (uint64_t i = 0, sum = 0; i < count; i++) {
        uint64_t size = cells[i];
        cells[i] = sum;
        sum += size;
    }
}

static PyObject *column_of(Node *node, size_t length, PyObject *make) {
    if (!node->is_kept) return Py_NewRef(Py_None);
    if (length >= node->row_capacity && !grow_rows(node, length)) return PyErr_NoMemory();
    bool has_offsets = node->kind >= DECIMAL && node->kind <= MAP;
    if (has_offsets) sizes_to_offsets(node->cells, length + 1);
    PyObject *parts = PyTuple_New((Py_ssize_t)node->part_count);
    for (size_t i = 0; parts && i < node->part_count; i++) {
        PyObject *part = column_of(&node->parts[i], has_items(node) ? node->item_count : length, make);
        if (!part || PyTuple_SetItem(parts, (Py_ssize_t)i, part) < 0) Py_CLEAR(parts);
    }
    if (parts == NULL) return NULL;
    size_t cell_count = node->kind >= RECORD ? 0 : length + has_offsets;
    return PyObject_CallFunction(make, "nNNNN", (Py_ssize_t)length, copy(node->validity, (length + 7) / 8),
                                 copy(node->cells, cell_count * 8), copy(node->data.data, node->data.size), parts);
}

/* The buffers of an Arrow array. Without validity, it has no nulls. */
typedef struct {
    Py_ssize_t length;
    Py_buffer validity, cells, data;
} Array;

static void close_array(Array *array) {
    PyBuffer_Release(&array->validity);
    PyBuffer_Release(&array->cells);
    PyBuffer_Release(&array->data);
}

static bool open_array(Array *array, PyObject *column, bool has_offsets) {
    PyObject *parts;
    if (!PyTuple_Check(column)) return refuse("a column is no tuple");
    if (!PyArg_ParseTuple(column, "ny*y*y*O", &array->length, &array->validity, &array->cells, &array->data, &parts))
        return false;
    if (array->length >= 0 && array->length <= array->cells.len / 8 - has_offsets &&
        (array->validity.len == 0 || (array->length + 7) / 8 <= array->validity.len))
        return true;
    close_array(array);
    return refuse("a column's buffers are too short");
}

static inline bool is_null(const Array *array, Py_ssize_t row) {
    return array->validity.len && !(((const uint8_t *)array->validity.buf)[row / 8] >> row % 8 & 1);
}

static inline uint64_t cell_at(const Array *array, Py_ssize_t row) {
    uint64_t cell;
    memcpy(&cell, (const uint8_t *)array->cells.buf + 8 * row, sizeof cell);
    return cell;
}

static inline bool bytes_at(const Array *array, Py_ssize_t row, Cursor *bytes) {
    uint64_t start = cell_at(array, row), end = cell_at(array, row + 1);
    if (start > end || end > (uint64_t)array->data.len) return false;
    *bytes = (Cursor){(const uint8_t *)array->data.buf + start, (const uint8_t *)array->data.buf + end};
    return true;
}

/* This and the next return the number of values, or -1 if one is declined or an error is set. */
static Py_ssize_t read_array(Reader read, Node *root, PyObject *column, size_t start) {
    Array array;
    Cursor value, head;
    bool is_fine = true;
    if (!open_array(&array, column, true)) return -1;
    Py_BEGIN_ALLOW_THREADS
    for (Py_ssize_t row = 0; is_fine && row < array.length; row++)
        is_fine = is_null(&array, row) ||
                  (bytes_at(&array, row, &value) && take(&value, start, &head) && read(root, (size_t)row, value));
    Py_END_ALLOW_THREADS
    close_array(&array);
    return is_fine ? array.length : -1;
}

static Py_ssize_t read_list(Reader read, Node *root, PyObject *values, size_t start) {
    Py_ssize_t length = PyList_Size(values), size;
    for (Py_ssize_t row = 0; row < length; row++) {
        PyObject *item = PyList_GetItem(values, row);
        char *data;
        if (item == Py_None) continue;
        if (PyBytes_AsStringAndSize(item, &data, &size) < 0) return -1;
        Cursor value = {(uint8_t *)data, (uint8_t *)data + size}, head;
        if (!take(&value, start, &head) || !read(root, (size_t)row, value)) return -1;
    }
    return length;
}

PyObject *read_values(PyObject *Py_UNUSED(module), PyObject *args) {
    const char *format;
    PyObject *shape, *values, *make, *column = NULL;
    Py_ssize_t start;
    if (!PyArg_ParseTuple(args, "sOOnO", &format, &shape, &values, &start, &make)) return NULL;
    Reader read = !strcmp(format, "avro") ? read_avro : !strcmp(format, "protobuf") ? read_protobuf : read_json;
    Node root = {0};
    if (build_node(&root, shape, 0)) {
        Py_ssize_t length = (PyList_Check(values) ? read_list : read_array)(read, &root, values, (size_t)start);
        if (length >= 0) column = column_of(&root, (size_t)length, make);
        else if (!PyErr_Occurred()) column = Py_NewRef(Py_None);
    }
    free_node(&root);
    return column;
}

static inline PyObject *object_at(const Array *array, int kind, Py_ssize_t row) {
    union { uint64_t cell; int64_t integer; double value; } as = {cell_at(array, row)};
    Cursor text;
    if (is_null(array, row)) return Py_NewRef(Py_None);
    if (kind == INT) return PyLong_FromLongLong(as.integer);
    if (kind == FLOAT) return PyFloat_FromDouble(as.value);
    if (kind == BOOL) return PyBool_FromLong(as.cell != 0);
    if (kind == TEXT && bytes_at(array, row, &text))
        return PyUnicode_DecodeUTF8((const char *)text.at, (Py_ssize_t)left(&text), NULL);
    return PyErr_Format(PyExc_ValueError, "row %zd is no scalar", row);
}

PyObject *list_cells(PyObject *Py_UNUSED(module), PyObject *args) {
    int kind;
    PyObject *column;
    Array array;
    if (!PyArg_ParseTuple(args, "iO", &kind, &column) || !open_array(&array, column, kind == TEXT)) return NULL;
    PyObject *list = PyList_New(array.length);
    for (Py_ssize_t row = 0; list && row < array.length; row++) {
        PyObject *item = object_at(&array, kind, row);
        if (!item || PyList_SetItem(list, row, item) < 0) Py_CLEAR(list);
    }
    close_array(&array);
    return list;
}
