// Users' JSON is handled as tokens. JSON.parse would round 64-bit numbers, reorder numeric keys,
// drop repeated ones, and refuse the NaN that Python writes.

const TOKEN = /"[^"\\]*(?:\\[^][^"\\]*)*"?|[{}[\]:,]|[^\s{}[\]:,"]+/g;
const NOT_FINITE = /^(NaN|-?Infinity)$/;
const ESCAPE = /\\ud[89ab][\da-f]{2}\\ud[c-f][\da-f]{2}|\\u[\da-f]{4}|\\[^]/gi;
const KEPT_ESCAPED = /["\\\p{C}\p{Z}]/u;
const INDENT_MAX = 40;

const tokensOf = (text) => text.match(TOKEN) ?? [];
const depthChange = (token) => (token === "{" || token === "[") - (token === "}" || token === "]");

function kindOf(token, next) {
  if (token.startsWith('"')) return next === ":" ? "name" : "string";
  if (/^[-\dNI]/.test(token)) return "number";
  return /^[a-z]/.test(token) ? "literal" : "mark";
}

/** A string with letters in place of \u escapes. What would be invisible or end the string stays escaped. */
const readable = (token) =>
  token.replace(ESCAPE, (escape) => {
    if (escape.length === 2 || escape.includes("U")) return escape;
    const letter = JSON.parse(`"${escape}"`);
    return KEPT_ESCAPED.test(letter) ? escape : letter;
  });

/** The value as JavaScript has it, with rounded numbers; undefined if the text is not JSON. */
export function parseRoughly(text) {
  try {
    return JSON.parse(text.replace(TOKEN, (token) => (NOT_FINITE.test(token) ? "null" : token)));
  } catch {
    return undefined;
  }
}

/** Like JSON.parse, but an integer that JavaScript would round becomes a string of its digits. */
export function parseExactly(text) {
  const quoted = (token) => (/^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token)) ? `"${token}"` : token);
  return JSON.parse(/\d{16}/.test(text) ? text.replace(TOKEN, quoted) : text);
}

/** Pairs of kind and text, with white space for one line or for several. */
export function layOut(text, { indented }) {
  const tokens = tokensOf(text);
  const pieces = [];
  let depth = 0;
  tokens.forEach((token, index) => {
    const [last, change] = [tokens[index - 1], depthChange(token)];
    const follows = depthChange(last) > 0;
    if (change < 0) depth--;
    if (indented && (last === "," || follows !== change < 0)) {
      pieces.push(["mark", `\n${"  ".repeat(Math.min(Math.max(depth, 0), INDENT_MAX))}`]);
    } else if (last === ":" || last === ",") {
      pieces.push(["mark", " "]);
    }
    if (change > 0) depth++;
    pieces.push([kindOf(token, tokens[index + 1]), readable(token)]);
  });
  return pieces;
}

/** Parse a worker's answer. Each `value` of a row, or each field with one of these names, stays JSON text. */
export function parseRows(text, names = ["value"]) {
  const kept = new Set(names.map((name) => `"${name}"`));
  const tokens = tokensOf(text);
  const parts = [];
  for (let index = 0; index < tokens.length;) {
    if (!kept.has(tokens[index - 2]) || tokens[index - 1] !== ":") {
      parts.push(tokens[index++]);
      continue;
    }
    const start = index;
    for (let depth = 0; index === start || (depth > 0 && index < tokens.length);) {
      depth += depthChange(tokens[index++]);
    }
    parts.push(JSON.stringify(tokens.slice(start, index).join("")));
  }
  return parseExactly(parts.join(""));
}
