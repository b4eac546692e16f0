// Preact with templates. Whatever a template is given becomes text or an attribute, never markup.

import htm from "../vendor/htm.js";
import { h } from "../vendor/preact.js";
import { useLayoutEffect, useState } from "../vendor/hooks.js";

export * from "../vendor/hooks.js";
export { createContext, Fragment, render } from "../vendor/preact.js";

export const html = htm.bind(h);

/** The class names among the arguments; false ones are left out. */
export const classes = (...names) => names.filter(Boolean).join(" ");

/** The width of an element in pixels, kept up to date; 0 at first. */
export function useWidth(ref) {
  const [width, setWidth] = useState(0);
  useLayoutEffect(() => {
    const observer = new ResizeObserver(([entry]) => setWidth(Math.floor(entry.contentRect.width)));
    observer.observe(ref.current);
    return () => observer.disconnect();
  }, []);
  return width;
}
