// Users' keys and values: as highlighted JSON, as text, or in hex.

import * as format from "../lib/format.js";
import { layOut, parseRoughly } from "../lib/json.js";
import { html, useMemo, useState } from "../lib/ui.js";
import { CopyButton } from "./basics.js";

const PREVIEW_LENGTH = 300;
const HIGHLIGHTED_LENGTH = 200_000;
const HEX_BYTES = 16_384;

export const fromBase64 = (text) => Uint8Array.from(atob(text), (letter) => letter.charCodeAt(0));
const bytesOf = (field) =>
  field.base64 == null ? new TextEncoder().encode(field.text) : fromBase64(field.base64);
const hex = (bytes) => Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join(" ");

function hexDump(bytes) {
  const lines = [];
  for (let start = 0; start < Math.min(bytes.length, HEX_BYTES); start += 16) {
    const row = bytes.subarray(start, start + 16);
    const letters = Array.from(row, (byte) => (byte >= 32 && byte < 127 ? String.fromCharCode(byte) : "."));
    lines.push(`${start.toString(16).padStart(6, "0")}  ${hex(row).padEnd(47)}  ${letters.join("")}`);
  }
  if (bytes.length > HEX_BYTES) lines.push(`… and ${format.bytes(bytes.length - HEX_BYTES)} more`);
  return lines.join("\n");
}

/** Spaces at either end would not be seen, so such text is in quotes. */
const withEdges = (text, isWhole) => (/^\s/.test(text) || (isWhole && /\s$/.test(text)) ? JSON.stringify(text) : text);

function highlighted(text, indented) {
  return layOut(text, { indented }).map(([kind, piece]) =>
    kind === "mark" ? piece : html`<span class="json-${kind}">${piece}</span>`,
  );
}

/** A field is the API's { text, base64, size_bytes, format, is_cut }, or null. */
export function Preview({ field, missing = "null" }) {
  return useMemo(() => {
    if (field == null) return html`<span class="absent">${missing}</span>`;
    if (field.text == null)
      return html`<code class="preview muted">${hex(bytesOf(field).subarray(0, 48))}</code>`;
    if (field.text === "") return html`<span class="absent">empty</span>`;
    const start = field.text.slice(0, PREVIEW_LENGTH);
    const isJson = field.is_cut ? /^\s*\[?\s*{\s*"/.test(start) : parseRoughly(field.text) !== undefined;
    const isWhole = start === field.text;
    const isPadded = start.trim() !== start && isWhole && !/^\s*[[{]/.test(start);
    const shown = isJson && !isPadded ? highlighted(start, false) : withEdges(start, isWhole).replaceAll("\n", " ");
    return html`<code class="preview exact">${shown}</code>`;
  }, [field?.text, field?.base64]);
}

export function Value({ title, field, missing = "null" }) {
  const text = field?.text;
  const isJson = useMemo(() => text?.length < HIGHLIGHTED_LENGTH && parseRoughly(text) !== undefined, [text]);
  const views = field ? [isJson && "JSON", text != null && "Text", "Hex"].filter(Boolean) : [];
  const [chosen, setChosen] = useState();
  const view = views.includes(chosen) ? chosen : views[0];
  const content = useMemo(() => {
    if (view === "JSON") return highlighted(text, true);
    return view === "Hex" ? hexDump(bytesOf(field)) : text;
  }, [view, text, field?.base64]);
  const size = field?.size_bytes != null && format.bytes(field.size_bytes);
  const decoded = field?.format && !["text", "binary"].includes(field.format) && ` · ${field.format}`;
  return html`<div class="value">
    <header>
      <h3>${title} <span class="note">${size}${decoded}</span></h3>
      ${
        field &&
        html`<div class="row">
        <div class="segments">
          ${views.map(
            (one) => html`<button type="button" aria-pressed=${one === view}
            onClick=${() => setChosen(one)}>${one}</button>`,
          )}
        </div>
        <${CopyButton} text=${text ?? field.base64} label=${text == null ? "Copy as base64" : "Copy"} />
      </div>`
      }
    </header>
    <pre class=${view === "Hex" ? "hex" : ""}>${field ? content : html`<span class="absent">${missing}</span>`}</pre>
  </div>`;
}
