/* Records as Arrow's buffers. */
#include "native.h"

/* A `large_binary` array. `ends` lacks the leading 0 of Arrow's offsets. */
typedef struct {
    Bytes validity, ends, data;
} Binary;

typedef struct {
    Bytes offsets, timestamps, header_ends;
    Binary keys, values, header_names, header_values;
} Buffers;

typedef struct {
    PyObject_HEAD
    Buffers buffers;
} Columns;

static inline Py_ssize_t number_count(const Bytes *bytes) {
    return (Py_ssize_t)(bytes->size / sizeof(int64_t));
}

static inline bool append_number(Bytes *bytes, int64_t number) {
    return bytes_append(bytes, &number, sizeof number);
}

static inline bool append_field(Binary *column, Field field) {
    Py_ssize_t index = number_count(&column->ends);
    if (index % 8 == 0 && !bytes_append(&column->validity, "", 1)) return false;
    if (field.size >= 0) {
        column->validity.data[index / 8] |= (uint8_t)(1 << index % 8);
        if (!bytes_append(&column->data, field.data, (size_t)field.size)) return false;
    }
    return append_number(&column->ends, (int64_t)column->data.size);
}

static inline bool append_record(Buffers *to, Record *record) {
    Field name, value;
    while (read_header(&record->headers, &name, &value))
        if (!append_field(&to->header_names, name) || !append_field(&to->header_values, value))
            return false;
    return append_number(&to->header_ends, number_count(&to->header_names.ends)) &&
           append_field(&to->keys, record->key) && append_field(&to->values, record->value) &&
           append_number(&to->timestamps, record->timestamp_ms) &&
           append_number(&to->offsets, record->offset);
}

/* Go back to the sizes of an earlier copy. Bits past an array's end must be clear for new values. */
static void rewind_binary(Binary *column, const Binary *earlier) {
    Py_ssize_t count = number_count(&earlier->ends);
    column->validity.size = earlier->validity.size;
    column->ends.size = earlier->ends.size;
    column->data.size = earlier->data.size;
    if (count % 8) column->validity.data[count / 8] &= (uint8_t)((1 << count % 8) - 1);
}

static void rewind_buffers(Buffers *buffers, const Buffers *earlier) {
    buffers->offsets.size = buffers->timestamps.size = buffers->header_ends.size = earlier->offsets.size;
    rewind_binary(&buffers->keys, &earlier->keys);
    rewind_binary(&buffers->values, &earlier->values);
    rewind_binary(&buffers->header_names, &earlier->header_names);
    rewind_binary(&buffers->header_values, &earlier->header_values);
}

static void free_buffers(Buffers *buffers) {
    Binary *columns[] = {&buffers->keys, &buffers->values, &buffers->header_names, &buffers->header_values};
    for (size_t i = 0; i < sizeof columns / sizeof *columns; i++) {
        bytes_free(&columns[i]->validity);
        bytes_free(&columns[i]->ends);
        bytes_free(&columns[i]->data);
    }
    bytes_free(&buffers->offsets);
    bytes_free(&buffers->timestamps);
    bytes_free(&buffers->header_ends);
}

static PyObject *columns_add(PyObject *object, PyObject *args) {
    Buffers *buffers = &((Columns *)object)->buffers;
    OpenBatch open;
    long long first_offset, end_offset;
    if (!PyArg_ParseTuple(args, "y*y*LL", &open.header, &open.body, &first_offset, &end_offset) ||
        !open_batch(&open))
        return NULL;
    Buffers earlier = *buffers;
    Record record;
    bool is_fine = true;
    while (is_fine && next_record(&open.batch, &record))
        if (first_offset <= record.offset && record.offset < end_offset)
            is_fine = append_record(buffers, &record);
    if (!is_fine || open.batch.problem) rewind_buffers(buffers, &earlier);
    return close_batch(&open) ? Py_NewRef(Py_None) : NULL;
}

/* Converters for Py_BuildValue. */
static PyObject *copy_of(void *bytes) { return bytes_copy(bytes); }

static PyObject *offsets_of(void *pointer) {
    const Bytes *ends = pointer;
    PyObject *offsets = PyBytes_FromStringAndSize(NULL, (Py_ssize_t)(sizeof(int64_t) + ends->size));
    if (offsets == NULL) return NULL;
    char *data = PyBytes_AsString(offsets);
    memset(data, 0, sizeof(int64_t));
    if (ends->size) memcpy(data + sizeof(int64_t), ends->data, ends->size);
    return offsets;
}

static PyObject *triple_of(void *pointer) {
    Binary *column = pointer;
    return Py_BuildValue("O&O&O&", copy_of, &column->validity, offsets_of, &column->ends, copy_of,
                         &column->data);
}

static PyObject *columns_take(PyObject *object, PyObject *Py_UNUSED(_)) {
    Buffers taken = ((Columns *)object)->buffers;
    ((Columns *)object)->buffers = (Buffers){0};
    PyObject *result = Py_BuildValue(
        "{sn sO& sO& sO& sO& sO& sn sO& sO&}",
        "count", number_count(&taken.offsets),
        "offsets", copy_of, &taken.offsets,
        "timestamps", copy_of, &taken.timestamps,
        "keys", triple_of, &taken.keys,
        "values", triple_of, &taken.values,
        "header_lists", offsets_of, &taken.header_ends,
        "header_count", number_count(&taken.header_names.ends),
        "header_names", triple_of, &taken.header_names,
        "header_values", triple_of, &taken.header_values);
    if (((Columns *)object)->buffers.header_ends.capacity) { /* A finalizer has added records. */
        free_buffers(&taken);
    } else { /* The next records reuse the memory. */
        free_buffers(&((Columns *)object)->buffers);
        rewind_buffers(&taken, &(Buffers){0});
        ((Columns *)object)->buffers = taken;
    }
    return result;
}

static Py_ssize_t columns_length(PyObject *object) {
    return number_count(&((Columns *)object)->buffers.offsets);
}

static PyObject *columns_size(PyObject *object, void *Py_UNUSED(_)) {
    const Buffers *buffers = &((Columns *)object)->buffers;
    return PyLong_FromSize_t(buffers->keys.data.size + buffers->values.data.size +
                             buffers->header_names.data.size + buffers->header_values.data.size);
}

static void columns_free(PyObject *object) {
    free_buffers(&((Columns *)object)->buffers);
    free_object(object);
}

static PyMethodDef methods[] = {
    {"add", columns_add, METH_VARARGS, NULL},
    {"take", columns_take, METH_NOARGS, NULL},
    {0},
};

static PyGetSetDef properties[] = {{"size_bytes", columns_size, NULL, NULL, NULL}, {0}};

static PyType_Slot slots[] = {
    {Py_tp_dealloc, columns_free},
    {Py_tp_methods, methods},
    {Py_tp_getset, properties},
    {Py_sq_length, columns_length},
    {0},
};

PyType_Spec columns_spec = {"flowlog.records._native.Columns", sizeof(Columns), 0,
                            Py_TPFLAGS_DEFAULT | Py_TPFLAGS_IMMUTABLETYPE, slots};
