/* JSON (RFC 8259) to columns. It also checks the syntax and the UTF-8 of all that it skips. */
#include <stdlib.h>

#include "values.h"

/* Within the first two limits, no number overflows a double or loses digits near zero. */
enum { NUMBER_BYTES_MAX = 64, EXPONENT_MAX = 200, DOUBLE_DIGITS = 15, EXACT_POWER_MAX = 22, INT_DIGITS = 19 };

typedef struct {
    Cursor text;
    uint64_t digits; /* It wraps around beyond INT_DIGITS. */
    int64_t digit_count, exponent;
    bool is_negative, is_integer;
} Number;

static bool read_value(Node *node, size_t row, Cursor *in);

/* The next byte after any whitespace, or 0 at the end. */
static inline uint8_t peek(Cursor *in) {
    for (; left(in); in->at++) {
        uint8_t byte = *in->at;
        if (byte > ' ' || (byte != ' ' && byte != '\n' && byte != '\t' && byte != '\r')) return byte;
    }
    return 0;
}

static inline bool skip_byte(Cursor *in, uint8_t byte) {
    if (!left(in) || *in->at != byte) return false;
    in->at++;
    return true;
}

static inline bool skip_token(Cursor *in, uint8_t byte) {
    return skip_byte(in, byte) || (peek(in) && skip_byte(in, byte));
}

static inline bool skip_word(Cursor *in, const char *word) {
    if (left(in) < strlen(word) || memcmp(in->at, word, strlen(word))) return false;
    in->at += strlen(word);
    return true;
}

static bool read_hex(Cursor *in, uint32_t *code) {
    Cursor digits;
    if (!take(in, 4, &digits)) return false;
    for (*code = 0; left(&digits); digits.at++) {
        unsigned digit = *digits.at - (unsigned)'0', letter = (*digits.at | 0x20u) - 'a';
        if (digit > 9 && letter > 5) return false;
        *code = *code << 4 | (digit <= 9 ? digit : letter + 10);
    }
    return true;
}

static bool append_character(Buffer *to, uint32_t code) {
    static const uint8_t marks[] = {0, 0, 0xC0, 0xE0, 0xF0};
    uint8_t bytes[4];
    size_t size = code < 0x80 ? 1 : code < 0x800 ? 2 : code < 0x10000 ? 3 : 4;
    for (size_t i = size - 1; i > 0; i--, code >>= 6) bytes[i] = 0x80 | (code & 0x3F);
    bytes[0] = (uint8_t)(marks[size] | code);
    return append(to, bytes, size);
}

/* After the backslash. */
static bool read_escape(Cursor *in, Buffer *to) {
    static const char letters[] = "\"\\/bfnrt", meanings[] = "\"\\/\b\f\n\r\t";
    uint32_t code, low;
    if (!skip_byte(in, 'u')) {
        const char *letter = left(in) ? memchr(letters, *in->at++, sizeof letters - 1) : NULL;
        return letter && append(to, meanings + (letter - letters), 1);
    }
    if (!read_hex(in, &code)) return false;
    if (code < 0xD800 || code > 0xDFFF) return append_character(to, code);
    return code < 0xDC00 && skip_word(in, "\\u") && read_hex(in, &low) && low >= 0xDC00 && low <= 0xDFFF &&
           append_character(to, 0x10000 + ((code - 0xD800) << 10) + (low - 0xDC00));
}

/* Go to the next quote, backslash, control character or byte beyond ASCII, eight bytes at a time. */
static inline void skip_plain(Cursor *in) {
    const uint8_t *at = in->at;
    for (; in->end - at >= 8; at += 8) {
        /* A subtraction sets a byte's high bit if the byte was less. Only later bytes get a borrow. */
        uint64_t word = eight_bytes(at);
        uint64_t found = word | (word - EACH_BYTE(' ')) | ((word ^ EACH_BYTE('"')) - EACH_BYTE(1)) |
                         ((word ^ EACH_BYTE('\\')) - EACH_BYTE(1));
        if ((found &= EACH_BYTE(0x80))) {
            in->at = at + __builtin_ctzll(found) / 8;
            return;
        }
    }
    while (at < in->end && *at >= ' ' && *at < 0x80 && *at != '"' && *at != '\\') at++;
    in->at = at;
}

static inline bool read_string(Cursor *in, Buffer *to) {
    if (!skip_token(in, '"')) return false;
    for (const uint8_t *start = in->at;;) {
        skip_plain(in);
        if (left(in) && *in->at >= 0x80) {
            if (!skip_character(in)) return false;
            continue;
        }
        if (!append(to, start, (size_t)(in->at - start))) return false;
        if (skip_byte(in, '"')) return true;
        if (!skip_byte(in, '\\') || !read_escape(in, to)) return false;
        start = in->at;
    }
}

/* Append digits to a number, and return how many there were. */
static inline int64_t read_digits(Cursor *in, uint64_t *number) {
    const uint8_t *start = in->at, *at = start;
    uint64_t sum = *number;
    for (; at < in->end && *at >= '0' && *at <= '9'; at++) sum = sum * 10 + (uint64_t)(*at - '0');
    *number = sum;
    in->at = at;
    return at - start;
}

static inline bool read_number(Cursor *in, Number *number) {
    *number = (Number){.text = *in, .is_integer = true};
    number->is_negative = skip_byte(in, '-');
    if (!skip_byte(in, '0') && !(number->digit_count = read_digits(in, &number->digits))) return false;
    if (skip_byte(in, '.')) {
        if (!(number->exponent = -read_digits(in, &number->digits))) return false;
        number->digit_count -= number->exponent;
        number->is_integer = false;
    }
    if (skip_byte(in, 'e') || skip_byte(in, 'E')) {
        bool is_small = !skip_byte(in, '+') && skip_byte(in, '-');
        uint64_t power = 0;
        int64_t count = read_digits(in, &power);
        if (count == 0 || count > 3 || power > EXPONENT_MAX) return false;
        number->exponent += is_small ? -(int64_t)power : (int64_t)power;
        number->is_integer = false;
    }
    number->text.end = in->at;
    return left(&number->text) <= NUMBER_BYTES_MAX;
}

static inline bool is_integer_within(const Number *number, uint64_t most) {
    return number->is_integer && number->digit_count <= INT_DIGITS && number->digits <= most;
}

static bool put_float(Node *node, size_t row, const Number *number) {
    static const double powers[] = {1e0,  1e1,  1e2,  1e3,  1e4,  1e5,  1e6,  1e7,  1e8,  1e9,  1e10, 1e11,
                                    1e12, 1e13, 1e14, 1e15, 1e16, 1e17, 1e18, 1e19, 1e20, 1e21, 1e22};
    if (number->is_integer && !is_integer_within(number, UINT64_C(1) << 53)) return false;
    if (!node->is_kept) return true;
    union { double value; uint64_t cell; } as = {(double)number->digits};
    if (number->digit_count <= DOUBLE_DIGITS && llabs(number->exponent) <= EXACT_POWER_MAX) {
        /* Both operands are exact, so the result is rounded once. */
        double power = powers[llabs(number->exponent)];
        as.value = number->exponent < 0 ? as.value / power : as.value * power;
        if (number->is_negative && (number->digits || !number->is_integer)) as.value = -as.value;
    } else {
        char text[NUMBER_BYTES_MAX + 1] = {0}, *end;
        size_t size = left(&number->text);
        as.value = strtod(memcpy(text, number->text.at, size), &end);
        /* It stops early in a locale with a decimal comma. */
        if (*end || !append(&node->data, text, size) || !append(&node->data, " ", 1)) return false;
    }
    return put(node, row, as.cell);
}

static bool skip_value(Cursor *in, int depth) {
    Number number;
    uint8_t first = peek(in);
    if (first == '"') return read_string(in, NULL);
    if (first <= '9') return read_number(in, &number);
    if (first != '{' && first != '[')
        return skip_word(in, "null") || skip_word(in, "true") || skip_word(in, "false");
    uint8_t last = *in->at++ == '{' ? '}' : ']';
    if (skip_token(in, last)) return true;
    do {
        if (first == '{' && !(read_string(in, NULL) && skip_token(in, ':'))) return false;
        if (depth == DEPTH_MAX || !skip_value(in, depth + 1)) return false;
    } while (skip_token(in, ','));
    return skip_token(in, last);
}

static inline bool skip_name(Cursor *in, const Node *part) {
    size_t size = (size_t)part->name.size;
    if (!part->is_name_plain || peek(in) != '"' || left(in) < size + 2 || in->at[size + 1] != '"' ||
        memcmp(in->at + 1, part->name.data, size))
        return false;
    in->at += size + 2;
    return true;
}

/* Find the part with the name that follows, or NULL. Most often it is the part at `next`. */
static inline bool read_name(Node *record, size_t next, Cursor *in, Node **part) {
    if (next < record->part_count && skip_name(in, *part = &record->parts[next])) return true;
    Buffer *name = &record->data;
    if (!read_string(in, name)) return false;
    *part = NULL;
    for (size_t i = 0; i < record->part_count && !*part; i++, next++) {
        if (next == record->part_count) next = 0;
        Field own = record->parts[next].name;
        if ((size_t)own.size == name->size && (!own.size || !memcmp(own.data, name->data, name->size)))
            *part = &record->parts[next];
    }
    name->size = 0;
    return true;
}

static bool read_record(Node *node, size_t row, Cursor *in) {
    size_t next = 0, required_count = 0;
    if (!skip_token(in, '{')) return false;
    for (bool has_more = peek(in) != '}'; has_more; has_more = skip_token(in, ',')) {
        Node *part;
        if (!read_name(node, next, in, &part) || !skip_token(in, ':')) return false;
        if (part == NULL) {
            if (node->is_closed || !skip_value(in, 0)) return false;
            continue;
        }
        if (!see_once(part, row) || !read_value(part, row, in)) return false;
        required_count += (size_t)part->is_required;
        next = (size_t)(part - node->parts) + 1;
    }
    return skip_token(in, '}') && required_count == node->required_count && put(node, row, 0);
}

static bool read_entry(Node *entry, size_t row, Cursor *in) {
    return entry->part_count == 2 && peek(in) == '"' && read_value(&entry->parts[0], row, in) &&
           skip_token(in, ':') && read_value(&entry->parts[1], row, in) && put(entry, row, 0);
}

static bool read_items(Node *node, size_t row, Cursor *in, uint8_t first, uint8_t last) {
    size_t start = node->item_count;
    if (!skip_token(in, first)) return false;
    for (bool has_more = peek(in) != last; has_more; has_more = skip_token(in, ','))
        if (!(node->kind == MAP ? read_entry : read_value)(node->parts, node->item_count++, in)) return false;
    return skip_token(in, last) && put(node, row, node->item_count - start);
}

static bool read_value(Node *node, size_t row, Cursor *in) {
    Number number;
    size_t start = node->data.size;
    if (node->kind == ANY) return skip_value(in, 0);
    if (peek(in) == 'n') return node->is_optional && skip_word(in, "null");
    switch (node->kind) {
    case BOOL: return skip_word(in, "true") ? put(node, row, 1) : skip_word(in, "false") && put(node, row, 0);
    case INT:
        return read_number(in, &number) && is_integer_within(&number, (uint64_t)INT64_MAX + number.is_negative) &&
               put(node, row, number.is_negative ? -number.digits : number.digits);
    case FLOAT: return read_number(in, &number) && put_float(node, row, &number);
    case TEXT: return read_string(in, data_of(node)) && put(node, row, node->data.size - start);
    case LIST: return read_items(node, row, in, '[', ']');
    case MAP: return read_items(node, row, in, '{', '}');
    case RECORD: return read_record(node, row, in);
    default: return false;
    }
}

bool read_json(Node *node, size_t row, Cursor in) {
    return read_value(node, row, &in) && !peek(&in) && !left(&in);
}
