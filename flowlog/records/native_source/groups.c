/* Sorts the rows of a batch into groups by key and pane, for aggregates. See ../_native.pyi.
 *
 * Sequences are copied to tuples first: making an object may run a finalizer, which could change a list.
 */
#include "native.h"

#define TIME_LIMIT ((long long)1 << 60) /* Sums of a few such times do not overflow. */

typedef struct {
    long long pane_ms, size_ms, every_ms, wait_ms; /* pane_ms is 0 without windows. */
} Grid;

typedef struct {
    PyObject *key, *latest, *values; /* borrowed */
    long long start_ms, latest_ms;
    size_t hash;
    Py_ssize_t count;
} Group;

typedef struct {
    Group *groups, **slots, **of_row; /* The slots are a hash table that is at most half full. */
    Py_ssize_t row_count, group_count;
    size_t mask;
} Grouping;

static bool read_time(PyObject *object, long long *time_ms) {
    int overflow = 1;
    if (PyLong_CheckExact(object)) *time_ms = PyLong_AsLongLongAndOverflow(object, &overflow);
    if (!overflow && -TIME_LIMIT < *time_ms && *time_ms < TIME_LIMIT) return true;
    PyErr_SetString(PyExc_ValueError, "a time is not an int, or is out of range");
    return false;
}

static PyObject *column_of(PyObject *sequence, Py_ssize_t size) {
    PyObject *column = PySequence_Tuple(sequence);
    if (column == NULL || PyTuple_Size(column) == size) return column;
    Py_DECREF(column);
    return PyErr_Format(PyExc_ValueError, "the columns differ in length");
}

PyObject *running_max(PyObject *Py_UNUSED(module), PyObject *args) {
    PyObject *times, *clock;
    long long clock_ms, time_ms, lowest_ms = TIME_LIMIT;
    if (!PyArg_ParseTuple(args, "OO", &times, &clock) || !read_time(clock, &clock_ms) ||
        !(times = PySequence_Tuple(times)))
        return NULL;
    Py_ssize_t size = PyTuple_Size(times);
    PyObject *clocks = PyList_New(size);
    for (Py_ssize_t at = 0; clocks && at < size; at++) {
        PyObject *time = PyTuple_GetItem(times, at);
        if (!read_time(time, &time_ms)) {
            Py_CLEAR(clocks);
            break;
        }
        if (time_ms < lowest_ms) lowest_ms = time_ms;
        if (time_ms > clock_ms) clock_ms = time_ms, clock = time;
        PyList_SetItem(clocks, at, Py_NewRef(clock));
    }
    Py_DECREF(times);
    return clocks ? Py_BuildValue("NL", clocks, lowest_ms) : NULL;
}

/* When the first window that a pane lies in closes. */
static long long close_ms_of(const Grid *grid, long long start_ms) {
    long long first_ms = start_ms - grid->size_ms + grid->every_ms;
    return (first_ms < 0 ? 0 : first_ms - first_ms % grid->every_ms) + grid->wait_ms;
}

static bool is_same_key(PyObject *first, PyObject *second) {
    if (first == second) return true;
    Py_ssize_t size = PyBytes_Size(first);
    return size == PyBytes_Size(second) &&
           memcmp(PyBytes_AsString(first), PyBytes_AsString(second), (size_t)size) == 0;
}

static Group *find_group(Grouping *self, PyObject *key, long long start_ms) {
    size_t hash = (size_t)PyObject_Hash(key) + (size_t)((uint64_t)start_ms * 0x9E3779B97F4A7C15u >> 32);
    size_t at = hash & self->mask;
    for (Group *group; (group = self->slots[at]); at = (at + 1) & self->mask)
        if (group->hash == hash && group->start_ms == start_ms && is_same_key(group->key, key))
            return group;
    self->groups[self->group_count] = (Group){.key = key, .start_ms = start_ms, .hash = hash};
    return self->slots[at] = &self->groups[self->group_count++];
}

static bool place_rows(Grouping *self, const Grid *grid, PyObject *keys, PyObject *times,
                       PyObject *clocks, PyObject *rest) {
    long long time_ms, clock_ms = 0, start_ms = 0;
    long long close_ms = grid->pane_ms ? close_ms_of(grid, 0) : TIME_LIMIT;
    PyObject *last_clock = NULL;
    for (Py_ssize_t at = 0; at < self->row_count; at++) {
        PyObject *key = PyTuple_GetItem(keys, at), *time = PyTuple_GetItem(times, at);
        PyObject *clock = PyTuple_GetItem(clocks, at);
        if (!read_time(time, &time_ms) || (clock != last_clock && !read_time(clock, &clock_ms)))
            return false;
        last_clock = clock;
        if (grid->pane_ms && (time_ms < start_ms || time_ms >= start_ms + grid->pane_ms)) {
            start_ms = time_ms - time_ms % grid->pane_ms;
            close_ms = close_ms_of(grid, start_ms);
        }
        if (PyBytes_CheckExact(key) && time_ms >= 0 && clock_ms < close_ms) {
            Group *group = self->of_row[at] = find_group(self, key, start_ms);
            if (group->count++ == 0 || time_ms > group->latest_ms)
                group->latest_ms = time_ms, group->latest = time;
            continue;
        }
        PyObject *index = PyLong_FromSsize_t(at);
        bool is_added = index && PyList_Append(rest, index) == 0;
        Py_XDECREF(index);
        if (!is_added) return false;
    }
    return true;
}

/* Takes the reference, which may be NULL with an error set. */
static bool set_item(PyObject *tuple, Py_ssize_t at, PyObject *item) {
    return item && PyTuple_SetItem(tuple, at, item) == 0;
}

/* Put a list of each group's values into its tuple, at `place`. */
static bool split_column(Grouping *self, PyObject *sequence, PyObject *tuples, Py_ssize_t place) {
    PyObject *column = column_of(sequence, self->row_count);
    bool is_done = column != NULL;
    for (Py_ssize_t at = 0; is_done && at < self->group_count; at++)
        is_done = set_item(PyTuple_GetItem(tuples, at), place, self->groups[at].values = PyList_New(0));
    for (Py_ssize_t at = 0; is_done && at < self->row_count; at++) {
        PyObject *value = PyTuple_GetItem(column, at);
        if (self->of_row[at] && value != Py_None)
            is_done = PyList_Append(self->of_row[at]->values, value) == 0;
    }
    Py_XDECREF(column);
    return is_done;
}

static PyObject *group_tuples(Grouping *self, PyObject *columns) {
    Py_ssize_t column_count = PyTuple_Size(columns);
    PyObject *tuples = PyTuple_New(self->group_count);
    bool is_done = tuples != NULL;
    for (Py_ssize_t at = 0; is_done && at < self->group_count; at++) {
        Group *group = &self->groups[at];
        PyObject *tuple = PyTuple_New(4 + column_count);
        is_done = set_item(tuples, at, tuple) && set_item(tuple, 0, Py_NewRef(group->key)) &&
                  set_item(tuple, 1, PyLong_FromLongLong(group->start_ms)) &&
                  set_item(tuple, 2, Py_NewRef(group->latest)) &&
                  set_item(tuple, 3, PyLong_FromSsize_t(group->count));
    }
    for (Py_ssize_t at = 0; is_done && at < column_count; at++)
        is_done = split_column(self, PyTuple_GetItem(columns, at), tuples, 4 + at);
    if (!is_done) Py_CLEAR(tuples);
    return tuples;
}

static bool is_duration(long long ms) { return 0 < ms && ms < TIME_LIMIT; }

PyObject *group_rows(PyObject *Py_UNUSED(module), PyObject *args) {
    PyObject *keys, *times, *clocks, *columns, *tuples = NULL;
    Grid grid;
    if (!PyArg_ParseTuple(args, "OOO(LLLL)O!", &keys, &times, &clocks, &grid.pane_ms, &grid.size_ms,
                          &grid.every_ms, &grid.wait_ms, &PyTuple_Type, &columns))
        return NULL;
    if (grid.pane_ms && !(is_duration(grid.pane_ms) && is_duration(grid.size_ms) &&
                          is_duration(grid.every_ms) && is_duration(grid.wait_ms)))
        return PyErr_Format(PyExc_ValueError, "a duration is out of range");
    if (!(keys = PySequence_Tuple(keys))) return NULL;
    Grouping self = {.row_count = PyTuple_Size(keys), .mask = 1};
    while (self.mask < 2 * (size_t)self.row_count) self.mask = 2 * self.mask + 1;
    times = column_of(times, self.row_count);
    clocks = times ? column_of(clocks, self.row_count) : NULL;
    PyObject *rest = clocks ? PyList_New(0) : NULL;
    self.groups = PyMem_New(Group, self.row_count);
    self.slots = PyMem_Calloc(self.mask + 1, sizeof(Group *));
    self.of_row = PyMem_Calloc((size_t)self.row_count, sizeof(Group *));
    if (!self.groups || !self.slots || !self.of_row)
        PyErr_NoMemory();
    else if (rest && place_rows(&self, &grid, keys, times, clocks, rest))
        tuples = group_tuples(&self, columns);
    PyObject *result = tuples ? PyTuple_Pack(2, tuples, rest) : NULL;
    PyMem_Free(self.groups);
    PyMem_Free(self.slots);
    PyMem_Free(self.of_row);
    Py_XDECREF(tuples);
    Py_XDECREF(rest);
    Py_XDECREF(clocks);
    Py_XDECREF(times);
    Py_DECREF(keys);
    return result;
}
