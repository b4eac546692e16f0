/* Rows as the bodies of batches, by partition. */
#include "native.h"

enum { BY_KEY = -1, ROW_BYTES_MAX = 1 << 30 };

typedef struct {
    Bytes body;
    int32_t count;
    int64_t first_timestamp_ms, max_timestamp_ms;
} Draft;

typedef struct {
    PyObject_HEAD
    Draft *drafts; /* one for each partition */
    int partition_count;
    Py_ssize_t batch_bytes, size_bytes;
    PyObject *full; /* a list, as `take` returns it */
} Batcher;

/* A row's fields, borrowed from its tuple. */
typedef struct {
    Field key, value;
    Field suffix; /* of the value; the same for all rows */
    int64_t timestamp_ms, header_count;
    Bytes headers; /* encoded */
} Row;

/* Kafka's default partitioner; see `murmur2` in Python. */
static uint32_t murmur2(const uint8_t *data, size_t size) {
    const uint32_t m = 0x5BD1E995;
    uint32_t hash = 0x9747B28C ^ (uint32_t)size;
    for (; size >= 4; data += 4, size -= 4) {
        uint32_t k = (data[0] | data[1] << 8 | data[2] << 16 | (uint32_t)data[3] << 24) * m;
        hash = hash * m ^ (k ^ k >> 24) * m;
    }
    for (size_t i = 0; i < size; i++) hash ^= (uint32_t)data[i] << 8 * i;
    if (size) hash *= m;
    hash = (hash ^ hash >> 13) * m;
    return hash ^ hash >> 15;
}

PyObject *hash_key(PyObject *module, PyObject *key) {
    (void)module;
    char *data;
    Py_ssize_t size;
    if (PyBytes_AsStringAndSize(key, &data, &size) < 0) return NULL;
    return PyLong_FromUnsignedLong(murmur2((const uint8_t *)data, (size_t)size));
}

static inline uint64_t zigzag(int64_t number) {
    return (uint64_t)number << 1 ^ (number < 0 ? UINT64_MAX : 0);
}

static inline size_t varint_size(int64_t number) {
    size_t size = 1;
    for (uint64_t folded = zigzag(number); folded > 0x7F; folded >>= 7) size++;
    return size;
}

static inline size_t field_size(Field field) {
    return varint_size(field.size) + (field.size > 0 ? (size_t)field.size : 0);
}

/* The `put` functions write to space that the caller has reserved. */
static inline uint8_t *put_varint(uint8_t *at, int64_t number) {
    uint64_t folded = zigzag(number);
    for (; folded > 0x7F; folded >>= 7) *at++ = (uint8_t)(folded | 0x80);
    *at++ = (uint8_t)folded;
    return at;
}

static inline uint8_t *put_data(uint8_t *at, Field field) {
    if (field.size <= 0) return at;
    memcpy(at, field.data, (size_t)field.size);
    return at + field.size;
}

static inline uint8_t *put_field(uint8_t *at, Field field) {
    return put_data(put_varint(at, field.size), field);
}

/* Only immutable objects are taken, so the field stays valid as long as its object. */
static inline bool to_field(PyObject *object, Field *field) {
    char *data = NULL;
    Py_ssize_t size = -1;
    if (PyBytes_CheckExact(object) || (object != Py_None && PyBytes_Check(object))) {
        PyBytes_AsStringAndSize(object, &data, &size);
    } else if (object != Py_None) {
        if (!PyUnicode_Check(object)) {
            PyErr_Format(PyExc_TypeError, "expected bytes, str or None, not %R", Py_TYPE(object));
            return false;
        }
        if (!(data = (char *)PyUnicode_AsUTF8AndSize(object, &size))) return false;
    }
    *field = (Field){(const uint8_t *)data, size};
    return true;
}

static bool add_header(Row *row, PyObject *pair) {
    if (!PyTuple_Check(pair) || PyTuple_Size(pair) != 2 || PyTuple_GetItem(pair, 0) == Py_None) {
        PyErr_SetString(PyExc_TypeError, "a header must be a tuple of a name and a value");
        return false;
    }
    Field name, value;
    if (!to_field(PyTuple_GetItem(pair, 0), &name) || !to_field(PyTuple_GetItem(pair, 1), &value))
        return false;
    size_t size = field_size(name) + field_size(value);
    if (!bytes_reserve(&row->headers, size)) return false;
    put_field(put_field(row->headers.data + row->headers.size, name), value);
    row->headers.size += size;
    row->header_count++;
    return true;
}

static bool add_headers(Row *row, PyObject *headers) {
    PyObject *pairs = PyDict_Check(headers) ? PyDict_Items(headers) : PySequence_List(headers);
    bool is_valid = pairs != NULL;
    for (Py_ssize_t i = 0; is_valid && i < PyList_Size(pairs); i++)
        is_valid = add_header(row, PyList_GetItem(pairs, i));
    Py_XDECREF(pairs);
    return is_valid;
}

/* This may run Python code, so it comes before any change of a draft. */
static inline bool to_row(PyObject *tuple, Row *row) {
    Py_ssize_t size = PyTuple_Size(tuple);
    if (size < 3) {
        PyErr_SetString(PyExc_TypeError, "a row must be a tuple of key, value and timestamp");
        return false;
    }
    if (!to_field(PyTuple_GetItem(tuple, 0), &row->key) ||
        !to_field(PyTuple_GetItem(tuple, 1), &row->value))
        return false;
    row->timestamp_ms = PyLong_AsLongLong(PyTuple_GetItem(tuple, 2));
    if (row->timestamp_ms == -1 && PyErr_Occurred()) return false;
    row->header_count = row->headers.size = 0;
    PyObject *headers = size > 3 ? PyTuple_GetItem(tuple, 3) : Py_None;
    if (headers != Py_None && !add_headers(row, headers)) return false;
    if (row->key.size + row->value.size + row->suffix.size + (int64_t)row->headers.size > ROW_BYTES_MAX) {
        PyErr_SetString(PyExc_ValueError, "a record of more than 1 GiB");
        return false;
    }
    return true;
}

/* Move a draft to `full`. The draft is emptied first: making the tuple may run finalizers. */
static bool seal(Batcher *self, int partition) {
    Draft draft = self->drafts[partition];
    PyObject *body = bytes_copy(&draft.body);
    if (body == NULL) return false;
    self->drafts[partition].count = self->drafts[partition].body.size = 0;
    PyObject *batch = Py_BuildValue("iiLLN", partition, draft.count, (long long)draft.first_timestamp_ms,
                                    (long long)draft.max_timestamp_ms, body);
    bool is_added = batch && PyList_Append(self->full, batch) == 0;
    Py_XDECREF(batch);
    return is_added;
}

static inline bool append_row(Batcher *self, int partition, const Row *row) {
    Draft *draft = &self->drafts[partition];
    Field value = row->value, suffix = row->suffix;
    int64_t value_size = value.size < 0 && suffix.size ? suffix.size : value.size + suffix.size;
    size_t rest_size = field_size(row->key) + field_size((Field){NULL, value_size}) +
                       varint_size(row->header_count) + row->headers.size;
    int64_t time_delta;
    size_t size, whole_size;
    while (true) {
        if (draft->count == 0) draft->first_timestamp_ms = draft->max_timestamp_ms = row->timestamp_ms;
        bool is_far = __builtin_sub_overflow(row->timestamp_ms, draft->first_timestamp_ms, &time_delta);
        size = 1 + varint_size(time_delta) + varint_size(draft->count) + rest_size;
        whole_size = varint_size((int64_t)size) + size;
        bool fits = HEADER_BYTES + draft->body.size + whole_size <= (size_t)self->batch_bytes;
        if (draft->count == 0 || (fits && !is_far)) break;
        if (!seal(self, partition)) return false;
    }
    if (!bytes_reserve(&draft->body, whole_size)) return false;
    uint8_t *at = put_varint(draft->body.data + draft->body.size, (int64_t)size);
    *at++ = 0; /* the attributes */
    at = put_varint(put_varint(at, time_delta), draft->count++);
    at = put_varint(put_field(at, row->key), value_size);
    at = put_varint(put_data(put_data(at, value), suffix), row->header_count);
    if (row->headers.size) memcpy(at, row->headers.data, row->headers.size);
    draft->body.size += whole_size;
    self->size_bytes += (Py_ssize_t)whole_size;
    if (row->timestamp_ms > draft->max_timestamp_ms) draft->max_timestamp_ms = row->timestamp_ms;
    return true;
}

/* Move the current error to `refused` if it is the row's fault. */
static bool refuse(PyObject *refused, PyObject *tuple) {
    if (!PyErr_ExceptionMatches(PyExc_Exception) || PyErr_ExceptionMatches(PyExc_MemoryError))
        return false;
    PyObject *type, *error, *traceback;
    PyErr_Fetch(&type, &error, &traceback);
    PyErr_NormalizeException(&type, &error, &traceback);
    PyObject *pair = PyTuple_Pack(2, error, tuple);
    bool is_added = pair && PyList_Append(refused, pair) == 0;
    Py_XDECREF(pair);
    Py_XDECREF(type);
    Py_XDECREF(error);
    Py_XDECREF(traceback);
    return is_added;
}

static PyObject *batcher_add(PyObject *object, PyObject *args) {
    Batcher *self = (Batcher *)object;
    PyObject *rows, *tuple, *suffix = NULL;
    int partition, keyless_partition;
    if (!PyArg_ParseTuple(args, "Oii|S", &rows, &partition, &keyless_partition, &suffix)) return NULL;
    int fixed = partition == BY_KEY ? keyless_partition : partition;
    if (fixed < 0 || fixed >= self->partition_count)
        return PyErr_Format(PyExc_IndexError, "no partition %d among %d", fixed, self->partition_count);
    PyObject *iterator = PyObject_GetIter(rows), *refused = iterator ? PyList_New(0) : NULL;
    Row row = {0};
    if (suffix) to_field(suffix, &row.suffix);
    bool is_fine = refused != NULL;
    while (is_fine && (tuple = PyIter_Next(iterator))) {
        if (!to_row(tuple, &row)) {
            is_fine = refuse(refused, tuple);
        } else if (partition == BY_KEY && row.key.size >= 0) {
            uint32_t hash = murmur2(row.key.data, (size_t)row.key.size) & INT32_MAX;
            is_fine = append_row(self, (int)(hash % (uint32_t)self->partition_count), &row);
        } else {
            is_fine = append_row(self, fixed, &row);
        }
        Py_DECREF(tuple);
    }
    bytes_free(&row.headers);
    Py_XDECREF(iterator);
    if (PyErr_Occurred()) Py_CLEAR(refused);
    return refused;
}

static PyObject *batcher_take(PyObject *object, PyObject *everything) {
    Batcher *self = (Batcher *)object;
    int wants_all = PyObject_IsTrue(everything);
    if (wants_all < 0) return NULL;
    for (int partition = 0; wants_all && partition < self->partition_count; partition++) {
        Draft *draft = &self->drafts[partition];
        if (draft->count && !seal(self, partition)) return NULL;
        if (draft->count == 0) bytes_free(&draft->body);
    }
    PyObject *empty = PyList_New(0);
    if (empty == NULL) return NULL;
    PyObject *full = self->full;
    self->full = empty;
    for (Py_ssize_t i = 0; i < PyList_Size(full); i++)
        self->size_bytes -= PyBytes_Size(PyTuple_GetItem(PyList_GetItem(full, i), 4));
    return full;
}

static PyObject *batcher_size(PyObject *object, void *Py_UNUSED(_)) {
    return PyLong_FromSsize_t(((Batcher *)object)->size_bytes);
}

static PyObject *batcher_new(PyTypeObject *type, PyObject *args, PyObject *Py_UNUSED(keywords)) {
    int partition_count, batch_bytes;
    if (!PyArg_ParseTuple(args, "ii", &partition_count, &batch_bytes)) return NULL;
    if (partition_count < 1 || batch_bytes < 1)
        return PyErr_Format(PyExc_ValueError, "partition_count and batch_bytes must be at least 1");
    Batcher *self = (Batcher *)PyType_GenericAlloc(type, 0);
    if (self == NULL) return NULL;
    self->batch_bytes = batch_bytes;
    self->drafts = PyMem_Calloc((size_t)partition_count, sizeof(Draft));
    if (self->drafts == NULL || !(self->full = PyList_New(0))) {
        Py_DECREF(self);
        return PyErr_NoMemory();
    }
    self->partition_count = partition_count;
    return (PyObject *)self;
}

static void batcher_free(PyObject *object) {
    Batcher *self = (Batcher *)object;
    for (int i = 0; i < self->partition_count; i++) bytes_free(&self->drafts[i].body);
    PyMem_Free(self->drafts);
    Py_XDECREF(self->full);
    free_object(object);
}

static PyMethodDef methods[] = {
    {"add", batcher_add, METH_VARARGS, NULL},
    {"take", batcher_take, METH_O, NULL},
    {0},
};

static PyGetSetDef properties[] = {{"size_bytes", batcher_size, NULL, NULL, NULL}, {0}};

static PyType_Slot slots[] = {
    {Py_tp_new, batcher_new},
    {Py_tp_dealloc, batcher_free},
    {Py_tp_methods, methods},
    {Py_tp_getset, properties},
    {0},
};

PyType_Spec batcher_spec = {"flowlog.records._native.Batcher", sizeof(Batcher), 0,
                            Py_TPFLAGS_DEFAULT | Py_TPFLAGS_IMMUTABLETYPE, slots};
