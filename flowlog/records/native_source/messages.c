/* Records as `Message` objects. They hold only bytes and text, so the garbage collector skips them. */
#include "native.h"

enum { CREATE_TIME = 1, LOG_APPEND_TIME = 2 };

typedef struct {
    PyObject_HEAD
    PyObject *key, *value, *topic;
    PyObject *headers; /* encoded, or NULL */
    int64_t offset, timestamp_ms;
    int partition, timestamp_type;
} Message;

PyTypeObject *message_type;

static PyObject *field_object(Field field) {
    if (field.size < 0) return Py_NewRef(Py_None);
    return PyBytes_FromStringAndSize((const char *)field.data, (Py_ssize_t)field.size);
}

static PyObject *new_message(const Record *record, PyObject *topic, int partition, int time_type) {
    Message *self = PyObject_New(Message, message_type);
    if (self == NULL) return NULL;
    self->topic = Py_NewRef(topic);
    self->partition = partition;
    self->offset = record->offset;
    self->timestamp_ms = record->timestamp_ms;
    self->timestamp_type = time_type;
    self->value = self->headers = NULL;
    Field headers = {record->headers.at, record->headers.end - record->headers.at};
    if ((self->key = field_object(record->key)) && (self->value = field_object(record->value)) &&
        (headers.size == 0 || (self->headers = field_object(headers))))
        return (PyObject *)self;
    Py_DECREF(self);
    return NULL;
}

PyObject *read_messages(PyObject *Py_UNUSED(module), PyObject *args) {
    OpenBatch open;
    PyObject *topic, *out;
    int partition;
    long long first_offset;
    if (!PyArg_ParseTuple(args, "y*y*UiLO!", &open.header, &open.body, &topic, &partition,
                          &first_offset, &PyList_Type, &out) ||
        !open_batch(&open))
        return NULL;
    Py_ssize_t size_before = PyList_Size(out);
    int time_type = open.batch.is_append_time ? LOG_APPEND_TIME : CREATE_TIME;
    Record record;
    while (next_record(&open.batch, &record)) {
        if (record.offset < first_offset) continue;
        PyObject *message = new_message(&record, topic, partition, time_type);
        bool is_added = message && PyList_Append(out, message) == 0;
        Py_XDECREF(message);
        if (!is_added) break;
    }
    if (close_batch(&open)) return Py_NewRef(Py_None);
    PyObject *type, *error, *traceback;
    PyErr_Fetch(&type, &error, &traceback);
    PyList_SetSlice(out, size_before, PY_SSIZE_T_MAX, NULL);
    PyErr_Restore(type, error, traceback);
    return NULL;
}

bool strip_suffix(PyObject *object, Field suffix, long long *timestamp_ms, long long *offset) {
    Message *self = (Message *)object;
    if (Py_TYPE(object) != message_type || self->key == Py_None || self->value == Py_None) return false;
    const char *data = PyBytes_AsString(self->value);
    Py_ssize_t size = Py_SIZE(self->value) - (Py_ssize_t)suffix.size;
    if (size < 0 || memcmp(data + size, suffix.data, (size_t)suffix.size) != 0) return false;
    PyObject *value = PyBytes_FromStringAndSize(data, size);
    if (value == NULL) return false;
    Py_DECREF(self->value);
    self->value = value;
    *timestamp_ms = self->timestamp_ms;
    *offset = self->offset;
    return true;
}

PyObject *weigh_messages(PyObject *Py_UNUSED(module), PyObject *messages) {
    if (!PyList_Check(messages)) return Py_NewRef(Py_None);
    long long size = 0;
    for (Py_ssize_t at = 0; at < Py_SIZE(messages); at++) {
        Message *one = (Message *)PyList_GetItem(messages, at);
        if (Py_TYPE((PyObject *)one) != message_type) return Py_NewRef(Py_None);
        if (one->key != Py_None) size += Py_SIZE(one->key);
        if (one->value != Py_None) size += Py_SIZE(one->value);
        if (one->headers) size += Py_SIZE(one->headers);
    }
    return PyLong_FromLongLong(size);
}

static void message_free(PyObject *object) {
    Message *self = (Message *)object;
    Py_XDECREF(self->key);
    Py_XDECREF(self->value);
    Py_XDECREF(self->headers);
    Py_DECREF(self->topic);
    free_object(object);
}

#define GETTER(name, result)                                                \
    static PyObject *get_##name(PyObject *object, PyObject *Py_UNUSED(_)) { \
        Message *self = (Message *)object;                                  \
        (void)self;                                                         \
        return result;                                                      \
    }

GETTER(topic, Py_NewRef(self->topic))
GETTER(partition, PyLong_FromLong(self->partition))
GETTER(offset, PyLong_FromLongLong(self->offset))
GETTER(key, Py_NewRef(self->key))
GETTER(value, Py_NewRef(self->value))
GETTER(error, Py_NewRef(Py_None))

/* Takes both references; either may be NULL, with an error set. */
static PyObject *pair_of(PyObject *first, PyObject *second) {
    PyObject *pair = first && second ? PyTuple_Pack(2, first, second) : NULL;
    Py_XDECREF(first);
    Py_XDECREF(second);
    return pair;
}

PyObject *keys_and_values(PyObject *Py_UNUSED(module), PyObject *messages) {
    if (!PyList_CheckExact(messages)) return Py_NewRef(Py_None);
    Py_ssize_t size = PyList_Size(messages);
    PyObject *keys = PyList_New(size), *values = PyList_New(size), *both = pair_of(keys, values);
    for (Py_ssize_t at = 0; both && at < size; at++) {
        PyObject *object = PyList_GetItem(messages, at);
        if (object == NULL || Py_TYPE(object) != message_type) {
            Py_DECREF(both);
            return object ? Py_NewRef(Py_None) : NULL;
        }
        PyList_SetItem(keys, at, Py_NewRef(((Message *)object)->key));
        PyList_SetItem(values, at, Py_NewRef(((Message *)object)->value));
    }
    return both;
}

GETTER(timestamp, pair_of(PyLong_FromLong(self->timestamp_type), PyLong_FromLongLong(self->timestamp_ms)))

static PyObject *get_headers(PyObject *object, PyObject *Py_UNUSED(_)) {
    PyObject *encoded = ((Message *)object)->headers;
    if (encoded == NULL) return Py_NewRef(Py_None);
    const uint8_t *start = (const uint8_t *)PyBytes_AsString(encoded);
    Cursor cursor = {start, start + PyBytes_Size(encoded)};
    PyObject *headers = PyList_New(0);
    Field name, value;
    while (headers && read_header(&cursor, &name, &value)) {
        PyObject *text = PyUnicode_DecodeUTF8((const char *)name.data, (Py_ssize_t)name.size, "replace");
        PyObject *pair = pair_of(text, text ? field_object(value) : NULL);
        if (pair == NULL || PyList_Append(headers, pair) < 0) Py_CLEAR(headers);
        Py_XDECREF(pair);
    }
    return headers;
}

static PyObject *get_stamped_value(PyObject *object, PyObject *Py_UNUSED(_)) {
    Message *self = (Message *)object;
    if (self->value == Py_None) return Py_NewRef(Py_None);
    Py_ssize_t size = PyBytes_Size(self->value);
    PyObject *stamped = PyBytes_FromStringAndSize(NULL, 8 + size);
    if (stamped == NULL) return NULL;
    uint8_t *data = (uint8_t *)PyBytes_AsString(stamped);
    for (int i = 0; i < 8; i++) data[i] = (uint8_t)((uint64_t)self->timestamp_ms >> (56 - 8 * i));
    memcpy(data + 8, PyBytes_AsString(self->value), (size_t)size);
    return stamped;
}

static PyObject *set_value(PyObject *object, PyObject *value) {
    if (value != Py_None && !PyBytes_CheckExact(value))
        return PyErr_Format(PyExc_TypeError, "a value must be bytes or None");
    Message *self = (Message *)object;
    PyObject *old = self->value;
    self->value = Py_NewRef(value);
    Py_DECREF(old);
    return Py_NewRef(Py_None);
}

static PyMethodDef methods[] = {
    {"topic", get_topic, METH_NOARGS, NULL},
    {"partition", get_partition, METH_NOARGS, NULL},
    {"offset", get_offset, METH_NOARGS, NULL},
    {"key", get_key, METH_NOARGS, NULL},
    {"value", get_value, METH_NOARGS, NULL},
    {"stamped_value", get_stamped_value, METH_NOARGS, NULL},
    {"timestamp", get_timestamp, METH_NOARGS, NULL},
    {"headers", get_headers, METH_NOARGS, NULL},
    {"error", get_error, METH_NOARGS, NULL},
    {"set_value", set_value, METH_O, NULL},
    {0},
};

static PyType_Slot slots[] = {{Py_tp_dealloc, message_free}, {Py_tp_methods, methods}, {0}};

PyType_Spec message_spec = {
    "flowlog.records._native.Message", sizeof(Message), 0,
    Py_TPFLAGS_DEFAULT | Py_TPFLAGS_IMMUTABLETYPE | Py_TPFLAGS_DISALLOW_INSTANTIATION, slots};
