// The whole state of a page is in the URL's fragment, as in #/topics/orders?tab=partitions.
// A browser does not normalise a fragment, so a name such as ".." or "a/b" survives.

import { useEffect, useState } from "./ui.js";

/** A query string. Empty values are left out, and a list repeats its name. */
export function queryString(parameters = {}) {
  const query = new URLSearchParams();
  for (const [name, value] of Object.entries(parameters)) {
    if (value == null || value === "" || value === false) continue;
    for (const one of [value].flat()) query.append(name, one);
  }
  const text = query.toString();
  return text && `?${text}`;
}

/** The link to a page: href(["groups", name], { tab: "members" }). */
export function href(path, query) {
  return `#/${path.map(encodeURIComponent).join("/")}${queryString(query)}`;
}

function decode(part) {
  try {
    return decodeURIComponent(part);
  } catch {
    return part; // A lone percent sign, typed by hand.
  }
}

function currentRoute() {
  const [path, ...query] = location.hash.replace(/^#\/?/, "").split("?");
  return {
    path: path.split("/").filter(Boolean).map(decode),
    query: Object.fromEntries(new URLSearchParams(query.join("?"))),
  };
}

export function useRoute() {
  const [route, setRoute] = useState(currentRoute);
  useEffect(() => {
    const update = () => setRoute(currentRoute());
    addEventListener("hashchange", update);
    update();
    return () => removeEventListener("hashchange", update);
  }, []);
  return route;
}

export function navigate(path, query) {
  location.hash = href(path, query);
}

/** Change some of this page's parameters, without a new entry in the browser's history. */
export function setQuery(changes) {
  const { path, query } = currentRoute();
  location.replace(href(path, { ...query, ...changes }));
}
