/* The loop of an inner join of two streams. `StreamJoin._join_in_python` is its definition. */
#include "buffered_rows.h"

/* One call of `join_stream`. Only `results` and `decoded` are its own references. */
typedef struct {
    BufferedRows *own, *others;
    /* The fields of a `JoinSide`: */
    int is_left, shares_own, shares_others;
    long long before_ms, after_ms, late_ms;
    PyObject *join, *heartbeat, *encode, *decode, *decode_other, *between, *on_failure;
    PyTypeObject *stand_in;

    long long sequence, join_time_ms;
    double cold_until_ms;
    PyObject *late, *results;
    PyObject *decoded; /* the partners' values by their sequences, if they are shared */
    Py_ssize_t dropped_count;
} Join;

/* The row that is being joined. `value` and `encoded` are its own references. */
typedef struct {
    PyObject *key, *time, *message, *stream_time;
    long long time_ms;
    PyObject *value; /* NULL once the function may have changed it */
    PyObject *encoded;
} Row;

static PyObject *encoded_name, *is_due_name;

static bool intern_names(void) {
    return (encoded_name || (encoded_name = PyUnicode_InternFromString("_encoded"))) &&
           (is_due_name || (is_due_name = PyUnicode_InternFromString("is_due")));
}

/* The sum, or the nearest number that there is. */
static inline long long add_ms(long long time_ms, long long span_ms) {
    long long sum;
    return !__builtin_add_overflow(time_ms, span_ms, &sum) ? sum : span_ms < 0 ? INT64_MIN : INT64_MAX;
}

static inline PyObject *call(PyObject *function, PyObject *argument) {
    return PyObject_Vectorcall(function, &argument, 1, NULL);
}

/* Takes the reference. A serde may give another kind of buffer. */
static inline PyObject *to_exact_bytes(PyObject *object) {
    if (object == NULL || PyBytes_CheckExact(object)) return object;
    PyObject *bytes = PyObject_CheckBuffer(object)
                          ? PyBytes_FromObject(object)
                          : PyErr_Format(PyExc_TypeError, "expected bytes, not %R", Py_TYPE(object));
    Py_DECREF(object);
    return bytes;
}

static bool maybe_beat(PyObject *heartbeat) {
    PyObject *flag = PyObject_GetAttr(heartbeat, is_due_name);
    if (flag == NULL) return false;
    bool is_due = flag == Py_True;
    Py_DECREF(flag);
    if (!is_due) return true;
    PyObject *result = PyObject_CallMethod(heartbeat, "beat", NULL);
    Py_XDECREF(result);
    return result != NULL;
}

static PyObject *decode_partner(Join *join, const BufferedRow *partner) {
    if (!join->shares_others) return call(join->decode_other, partner->value);
    PyObject *sequence = PyLong_FromLongLong(partner->sequence), *value = NULL;
    if (sequence && PyDict_GetItemRef(join->decoded, sequence, &value) == 0) {
        value = call(join->decode_other, partner->value);
        if (value && PyDict_SetItem(join->decoded, sequence, value) < 0) Py_CLEAR(value);
    }
    Py_XDECREF(sequence);
    return value;
}

static bool add_result(Join *join, const Row *row, PyObject *result, long long partner_ms) {
    PyObject *time = row->time_ms >= partner_ms ? Py_NewRef(row->time) : PyLong_FromLongLong(partner_ms);
    PyObject *joined = time ? PyTuple_Pack(6, row->key, result, time, row->message, row->stream_time, Py_None) : NULL;
    bool is_added = joined && PyList_Append(join->results, joined) == 0;
    Py_XDECREF(time);
    Py_XDECREF(joined);
    return is_added;
}

static bool join_pair(Join *join, Row *row, const BufferedRow *partner) {
    if (row->value == NULL && !(row->value = call(join->decode, row->encoded))) return false;
    PyObject *other = maybe_beat(join->heartbeat) ? decode_partner(join, partner) : NULL;
    if (other == NULL) return false;
    PyObject *pair[] = {join->is_left ? row->value : other, join->is_left ? other : row->value};
    PyObject *result = PyObject_Vectorcall(join->join, pair, 2, NULL);
    Py_DECREF(other);
    if (!join->shares_own) Py_CLEAR(row->value);
    bool is_added = result && add_result(join, row, result, partner->time_ms);
    Py_XDECREF(result);
    return is_added;
}

static bool encode_row(Join *join, Row *row) {
    bool is_stand_in = PyObject_TypeCheck(row->value, join->stand_in);
    PyObject *encoded = is_stand_in ? PyObject_GetAttr(row->value, encoded_name) : call(join->encode, row->value);
    return (row->encoded = to_exact_bytes(encoded)) != NULL;
}

static bool join_hot(Join *join, Row *row, long long from_ms, long long to_ms) {
    RowSpan partners = rows_between(join->others, row->key, from_ms, to_ms);
    bool is_fine = true;
    join->others->reader_count++;
    for (BufferedRow **at = partners.begin; is_fine && at != partners.end; at++)
        is_fine = join_pair(join, row, *at);
    join->others->reader_count--;
    return is_fine;
}

/* `partners` is a tuple of `Buffered`. */
static bool join_listed(Join *join, Row *row, PyObject *partners) {
    for (Py_ssize_t at = 0; at < Py_SIZE(partners); at++) {
        BufferedRow partner = {};
        PyObject *key, *listed = PyTuple_GetItem(partners, at);
        if (!PyArg_ParseTuple(listed, "LLOO", &partner.time_ms, &partner.sequence, &key, &partner.value) ||
            !join_pair(join, row, &partner))
            return false;
    }
    return true;
}

/* Take the row's results back, and hand the error that is set to `on_failure`, as an `except Exception`
 * would. False if an error is set afterwards. */
static bool fail_row(Join *join, PyObject *tuple, Py_ssize_t result_count) {
    if (!PyErr_ExceptionMatches(PyExc_Exception)) return false;
    PyObject *error = PyErr_GetRaisedException(), *outer = PyErr_GetHandledException(), *result = NULL;
    if (PyList_SetSlice(join->results, result_count, PY_SSIZE_T_MAX, NULL) == 0) {
        PyErr_SetHandledException(error);
        result = PyObject_CallFunctionObjArgs(join->on_failure, error, tuple, NULL);
        PyErr_SetHandledException(outer);
    }
    Py_DECREF(error);
    Py_XDECREF(outer);
    Py_XDECREF(result);
    return result != NULL;
}

/* The partners of a row that may have cold ones, as a tuple. */
static PyObject *read_partners(Join *join, PyObject *key, long long from_ms, long long to_ms) {
    PyObject *rows = PyObject_CallFunction(join->between, "OLL", key, from_ms, to_ms);
    PyObject *partners = rows ? PySequence_Tuple(rows) : NULL;
    Py_XDECREF(rows);
    return partners;
}

/* An error of the store, or of buffering the row, is not the row's fault, and ends the call. */
static bool join_and_buffer(Join *join, Row *row, PyObject *tuple) {
    long long from_ms = add_ms(row->time_ms, -join->before_ms), to_ms = add_ms(row->time_ms, join->after_ms);
    PyObject *listed = NULL;
    if ((double)from_ms <= join->cold_until_ms && !(listed = read_partners(join, row->key, from_ms, to_ms)))
        return false;
    Py_ssize_t result_count = Py_SIZE(join->results);
    bool is_joined =
        encode_row(join, row) && (listed ? join_listed(join, row, listed) : join_hot(join, row, from_ms, to_ms));
    Py_XDECREF(listed);
    if (!is_joined) return fail_row(join, tuple, result_count);
    join->sequence = add_ms(join->sequence, 1);
    return buffer_row(join->own, row->time_ms, join->sequence, row->key, row->encoded);
}

static inline bool to_number(PyObject *object, long long *number) {
    return (*number = PyLong_AsLongLong(object)) != -1 || !PyErr_Occurred();
}

static bool process_row(Join *join, PyObject *tuple) {
    if (!PyTuple_Check(tuple) || Py_SIZE(tuple) != 5) {
        PyErr_SetString(PyExc_TypeError, "a row must be a tuple of five");
        return false;
    }
    PyObject *key = PyTuple_GetItem(tuple, 0), *value = PyTuple_GetItem(tuple, 1);
    if (key == Py_None || value == Py_None) {
        join->dropped_count++;
        return true;
    }
    Row row = {.time = PyTuple_GetItem(tuple, 2),
               .message = PyTuple_GetItem(tuple, 3),
               .stream_time = PyTuple_GetItem(tuple, 4)};
    long long stream_time_ms;
    if (!to_number(row.time, &row.time_ms) || !to_number(row.stream_time, &stream_time_ms)) return false;
    long long until_ms = add_ms(row.time_ms, join->late_ms);
    if (until_ms < stream_time_ms && until_ms < join->join_time_ms) return PyList_Append(join->late, tuple) == 0;
    if (!(row.key = to_exact_bytes(Py_NewRef(key)))) return false;
    row.value = Py_NewRef(value);
    bool is_fine = join_and_buffer(join, &row, tuple);
    Py_DECREF(row.key);
    Py_XDECREF(row.value);
    Py_XDECREF(row.encoded);
    return is_fine;
}

static bool parse_join(PyObject *args, Join *join, PyObject **rows) {
    PyObject *side, *join_time;
    join->join_time_ms = INT64_MAX;
    if (!PyArg_ParseTuple(args, "OO!O!LOdO!", rows, Py_TYPE((PyObject *)join->own), &join->others, &PyTuple_Type,
                          &side, &join->sequence, &join_time, &join->cold_until_ms, &PyList_Type, &join->late) ||
        (join_time != Py_None && !to_number(join_time, &join->join_time_ms)) ||
        !PyArg_ParseTuple(side, "pppLLLOOOOOOOO!", &join->is_left, &join->shares_own, &join->shares_others,
                          &join->before_ms, &join->after_ms, &join->late_ms, &join->join, &join->heartbeat,
                          &join->encode, &join->decode, &join->decode_other, &join->between, &join->on_failure,
                          &PyType_Type, &join->stand_in))
        return false;
    if (join->before_ms == INT64_MIN) join->before_ms++; /* It is negated. */
    return true;
}

PyObject *join_stream(PyObject *self, PyObject *args) {
    Join join = {.own = (BufferedRows *)self};
    PyObject *rows, *tuple, *outcome = NULL;
    if (!parse_join(args, &join, &rows) || !intern_names() || !(rows = PyObject_GetIter(rows))) return NULL;
    bool is_fine = (join.results = PyList_New(0)) && (join.decoded = PyDict_New());
    while (is_fine && (tuple = PyIter_Next(rows))) {
        is_fine = process_row(&join, tuple);
        Py_DECREF(tuple);
    }
    if (!PyErr_Occurred()) outcome = Py_BuildValue("OLn", join.results, join.sequence, join.dropped_count);
    Py_DECREF(rows);
    Py_XDECREF(join.results);
    Py_XDECREF(join.decoded);
    return outcome;
}
