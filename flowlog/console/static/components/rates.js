// Rates in records per second. Where only offsets are known, a rate is marked as an upper bound.

import * as format from "../lib/format.js";
import { html, useRef } from "../lib/ui.js";

const ONLY_OFFSETS = "Only offsets are known, so the rate may include transaction markers";

/** `of` has the API's `rate` and `is_rate_bound`. */
export function Rate({ of }) {
  const text = format.rate(of.rate);
  return of.is_rate_bound && of.rate != null ? html`<span title=${ONLY_OFFSETS}>≤ ${text}</span>` : text;
}

/** Explains the mark, once any of these rates has had it. It stays, so that the page does not jump. */
export function RateNote({ of }) {
  const isNeeded = useRef(false);
  isNeeded.current ||= of.some((one) => one.is_rate_bound);
  return isNeeded.current && html`<p class="note rate-note">Where a rate has “≤”: ${ONLY_OFFSETS}.</p>`;
}

/** What a chart of rates counts. */
export function chartNote({ written_is_bound: written, read_is_bound: read = [] }) {
  const mayCountMarkers = [...written, ...read].some(Boolean);
  return mayCountMarkers ? "Records a second. Some points may also count transaction markers." : "Records a second.";
}
