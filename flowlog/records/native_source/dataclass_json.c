/* `DataclassJson`: the description of a class, and the way back to msgspec. */
#include "dataclass_json.h"

enum { DEPTH_MAX = 32, SPARE_BYTES_MAX = 1 << 16 };

typedef struct {
    PyObject_HEAD
    PyObject *arguments; /* Nested tuples, which own all that is borrowed here. */
    PyObject *fallback;
    Part whole;
    Bytes spare; /* for the next `encode` */
} DataclassJson;

static bool parse_part(PyObject *tuple, Part *part, int depth) {
    PyObject *name, *type, *fields;
    if (!PyArg_ParseTuple(tuple, "UiOOOO!", &name, &part->traits, &part->convert, &part->make_default,
                          &type, &PyTuple_Type, &fields))
        return false;
    part->name = Py_NewRef(name);
    PyUnicode_InternInPlace(&part->name);
    const char *text = PyUnicode_AsUTF8AndSize(name, NULL);
    if (text == NULL) return false;
    part->label_size = (Py_ssize_t)strlen(text) + 3;
    if (!(part->label = PyMem_Malloc((size_t)part->label_size + 1))) return PyErr_NoMemory();
    PyOS_snprintf((char *)part->label, (size_t)part->label_size + 1, "\"%s\":", text);
    if (type == Py_None) return true;
    Py_ssize_t count = PyTuple_Size(fields);
    if (!PyType_Check(type) || count > CLASS_FIELDS_MAX || depth > DEPTH_MAX) {
        PyErr_Format(PyExc_ValueError, "%R is no class, or too wide or too deep", type);
        return false;
    }
    if (!(part->fields = PyMem_Calloc((size_t)count, sizeof(Part)))) return PyErr_NoMemory();
    part->type = (PyTypeObject *)type;
    part->field_count = (int)count;
    for (int at = 0; at < count; at++) {
        Part *field = &part->fields[at];
        if (!parse_part(PyTuple_GetItem(fields, at), field, depth + 1)) return false;
        if (depth == 0 && part->traits & IS_STAND_IN && !(field->traits & IS_UNUSED))
            field->position = ++part->used_count;
    }
    return true;
}

static void free_part(Part *part) {
    for (int at = 0; at < part->field_count; at++) free_part(&part->fields[at]);
    PyMem_Free(part->fields);
    PyMem_Free(part->label);
    Py_XDECREF(part->name);
}

static PyObject *fall_back(DataclassJson *self, PyObject *argument) {
    if (PyErr_Occurred() && !PyErr_ExceptionMatches(PyExc_Exception)) return NULL;
    PyErr_Clear();
    return PyObject_CallFunctionObjArgs(self->fallback, argument, NULL);
}

static PyObject *json_decode(PyObject *object, PyObject *data) {
    DataclassJson *self = (DataclassJson *)object;
    if (!PyBytes_CheckExact(data)) return fall_back(self, data);
    PyObject *value = read_dataclass(&self->whole, data);
    return value ? value : fall_back(self, data);
}

static PyObject *json_encode(PyObject *object, PyObject *value) {
    DataclassJson *self = (DataclassJson *)object;
    Bytes out = self->spare; /* It is taken away: `convert` may let another thread in. */
    self->spare = (Bytes){0};
    out.size = 0;
    PyObject *encoded = write_part(&self->whole, value, &out) ? bytes_copy(&out) : NULL;
    if (self->spare.data == NULL && out.capacity <= SPARE_BYTES_MAX) self->spare = out;
    else bytes_free(&out);
    return encoded ? encoded : fall_back(self, value);
}

static PyObject *json_reduce(PyObject *object, PyObject *Py_UNUSED(_)) {
    return PyTuple_Pack(2, Py_TYPE(object), ((DataclassJson *)object)->arguments);
}

static PyObject *json_new(PyTypeObject *type, PyObject *args, PyObject *Py_UNUSED(keywords)) {
    DataclassJson *self = (DataclassJson *)PyType_GenericAlloc(type, 0);
    if (self == NULL) return NULL;
    self->arguments = Py_NewRef(args);
    PyObject *whole;
    if (!PyArg_ParseTuple(args, "OO", &whole, &self->fallback) || !parse_part(whole, &self->whole, 0))
        Py_CLEAR(self);
    return (PyObject *)self;
}

static int json_traverse(PyObject *object, visitproc visit, void *arg) {
    Py_VISIT(((DataclassJson *)object)->arguments);
    Py_VISIT(Py_TYPE(object));
    return 0;
}

static void json_free(PyObject *object) {
    DataclassJson *self = (DataclassJson *)object;
    PyTypeObject *type = Py_TYPE(object);
    PyObject_GC_UnTrack(object);
    free_part(&self->whole);
    bytes_free(&self->spare);
    Py_XDECREF(self->arguments);
    PyObject_GC_Del(object);
    Py_DECREF(type);
}

static PyMethodDef methods[] = {
    {"decode", json_decode, METH_O, NULL},
    {"encode", json_encode, METH_O, NULL},
    {"__reduce__", json_reduce, METH_NOARGS, NULL},
    {0},
};

static PyType_Slot slots[] = {
    {Py_tp_new, json_new},
    {Py_tp_dealloc, json_free},
    {Py_tp_traverse, json_traverse},
    {Py_tp_methods, methods},
    {0},
};

PyType_Spec dataclass_json_spec = {"flowlog.records._native.DataclassJson", sizeof(DataclassJson), 0,
                                   Py_TPFLAGS_DEFAULT | Py_TPFLAGS_IMMUTABLETYPE | Py_TPFLAGS_HAVE_GC, slots};
